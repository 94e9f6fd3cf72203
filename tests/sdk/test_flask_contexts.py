"""What a Flask job finds in `g`."""

import pytest

from rmb_peer.sdk import Service
from tests.sdk.test_service import ask, serving
from tests.support.requests import value

flask = pytest.importorskip("flask", reason="needs the extra test-frameworks")
g = flask.g


@pytest.fixture
def app():
    return flask.Flask(__name__)


@pytest.mark.parametrize(
    ("context", "name", "names"), [(None, "_db", []), ("empty", "tenant", []), ("shared", "tenant", ["job", "tenant"])]
)
async def test_what_the_second_job_sees(app, redis_url, redis, context, name, names):
    def look(_):
        seen = sorted(g)
        g.job = True
        return seen

    service = Service(redis_url, flask_context=context)
    service.add("x", look)
    with app.app_context():
        setattr(g, name, "lisbon")
        async with serving(service.on(redis_url)):
            await ask(redis)
            assert value(await ask(redis)) == names


async def test_a_program_with_values_in_g_must_choose(app, redis_url):
    service = Service(redis_url)
    service.add("x", lambda _: g.token)
    with app.app_context():
        g.token = "secret"
        with pytest.raises(ValueError, match=r'g\.token.*flask_context="empty"') as raised:
            await service.serve()
    assert "secret" not in str(raised.value)


async def test_a_job_gets_what_a_signal_has_set_for_it(app, redis_url, redis):
    numbers = iter(range(2))

    def prepare(_):
        g.number = next(numbers)

    service = Service(redis_url, flask_context="empty")
    service.add("x", lambda _: g.number)
    with flask.appcontext_pushed.connected_to(prepare, app), app.app_context():
        async with serving(service):
            assert value(await ask(redis)) == 1


def test_an_unknown_context_is_rejected(redis_url):
    with pytest.raises(ValueError, match=r"no flask_context 'inherit-mutable'.*empty.*shared"):
        Service(redis_url, flask_context="inherit-mutable")
