"""What a Flask job inherits from the `g` of its command."""

import sqlite3
from contextlib import closing
from dataclasses import make_dataclass
from datetime import date
from http import HTTPMethod
from pathlib import Path
from types import SimpleNamespace
from uuid import UUID

import pytest

from rmb_peer.sdk import Service
from rmb_peer.sdk.flask_values import is_immutable
from tests.sdk.test_service import ask, serving
from tests.support.requests import value

flask = pytest.importorskip("flask", reason="needs the extra test-frameworks")
g = flask.g
Tenant = make_dataclass("Tenant", ["name"], frozen=True, slots=True)


@pytest.fixture
def app():
    return flask.Flask(__name__)


@pytest.mark.parametrize(
    ("context", "concurrencies", "names", "warns"),
    [
        (None, [1], ["tenant"], True),
        ("inherit-immutable", [1], ["tenant"], True),
        ("inherit-mutable", [1], ["days", "mailer", "tenant"], False),
        ("inherit-mutable", [2], ["days", "tenant"], True),
        ("inherit-mutable", [1, 1], ["days", "tenant"], True),
        ("empty", [1], [], False),
        ("shared", [2], ["days", "job", "mailer", "tenant"], False),
    ],
)
async def test_what_the_second_job_sees(app, redis_url, redis, caplog, context, concurrencies, names, warns):
    def look(_):
        seen = sorted(g)
        g.job = True
        return seen

    service = Service(redis_url, flask_context=context)
    for name, concurrency in zip("xy", concurrencies, strict=False):
        service.add(name, look, concurrency=concurrency)
    with app.app_context():
        g.tenant, g.days, g.mailer = Tenant("lisbon"), {"closed": [date(2030, 1, 1)]}, [object()]
        async with serving(service.on(redis_url)):
            await ask(redis)
            assert value(await ask(redis)) == names
    assert caplog.text.count("do not inherit `g.mailer`") == warns
    assert caplog.text.count("jobs inherit `g.tenant`") == (context is None)


async def test_a_teardown_sees_only_immutable_values_and_the_jobs_own_objects(app, redis_url, redis):
    seen = []
    app.teardown_appcontext(lambda _: seen.append(sorted(g)))
    service = Service(redis_url, flask_context="inherit-mutable")
    service.add("x", lambda _: setattr(g, "own", object()))
    with app.app_context():
        g.tenant, g.events, g.mailer = "lisbon", [], object()
        async with serving(service):
            await ask(redis)
    assert seen == [["own", "tenant"], ["events", "mailer", "tenant"]]


@pytest.mark.parametrize("is_async", [False, True])
async def test_sqlite_is_inherited_only_in_its_own_thread(app, redis_url, redis, caplog, is_async):
    async def look(_):
        return sorted(g)

    service = Service(redis_url, flask_context="inherit-mutable")
    service.add("x", look if is_async else lambda _: sorted(g))
    with app.app_context(), closing(sqlite3.connect(":memory:")) as g.db:
        g.orders = SimpleNamespace(db=g.db)
        async with serving(service):
            assert value(await ask(redis)) == ["db", "orders"] * is_async
    assert ("check_same_thread" in caplog.text) != is_async


async def test_a_connection_is_committed_rolled_back_and_replaced_when_broken(app, redis_url, redis, tmp_path, caplog):
    steps = iter(["saved", "fails", "saved too", "breaks", "reconnected"])
    used = []

    def database():
        if "db" not in g:
            g.db = sqlite3.connect(tmp_path / "db", check_same_thread=False)
        return g.db

    @app.teardown_appcontext
    def finish(error):
        if db := g.pop("db", None):
            if error is None:
                db.commit()
            db.close()

    def save(_):
        used.append(database())
        if (step := next(steps)) == "breaks":
            g.db.close()
        g.db.execute("insert into steps values (?)", [step])
        if step == "fails":
            raise KeyError

    service = Service(redis_url, flask_context="inherit-mutable")
    service.add("x", save)
    with app.app_context():
        database().execute("create table steps (name)")
        async with serving(service):
            assert [bool((await ask(redis)).get("err")) for _ in range(5)] == [False, True, False, True, False]
        inherited = g.pop("db")
        assert [one is inherited for one in used] == [True] * 4 + [False]
        assert database().execute("select * from steps").fetchall() == [("saved",), ("saved too",), ("reconnected",)]
    assert "has broken" in caplog.text
    assert "teardown" not in caplog.text


async def test_a_job_finds_the_commands_own_mutable_values_in_g(app, redis_url, redis):
    service = Service(redis_url, flask_context="inherit-mutable")
    service.add("x", lambda _: g.found.extend(["found" in g, "tenant" in g]))
    with app.app_context():
        g.found, g.tenant = [], object()
        async with serving(service):
            await ask(redis)
        assert g.found == [True, True]


@pytest.mark.parametrize("commits", [False, True])
async def test_a_teardown_decides_on_the_work_of_a_wrapped_connection(app, redis_url, redis, commits):
    @app.teardown_appcontext
    def finish(_):
        if commits:
            g.orders.db.commit()
        g.orders.db.close()

    service = Service(redis_url, flask_context="inherit-mutable")
    service.add("x", lambda _: g.orders.db.execute("insert into steps values ('job')").rowcount)
    with app.app_context():
        g.orders = SimpleNamespace(db=(db := sqlite3.connect(":memory:", check_same_thread=False)))
        db.execute("create table steps (name)").execute("insert into steps values ('command')")
        async with serving(service):
            await ask(redis)
            await ask(redis)
        assert not db.in_transaction
        assert db.execute("select * from steps").fetchall() == [("command",)] + [("job",)] * 2 * commits


@pytest.mark.parametrize(
    "has",
    [lambda name: name in g, lambda name: g.get(name), lambda name: hasattr(g, name)],
    ids=["in", "get", "hasattr"],
)
async def test_by_default_a_helper_creates_a_mutable_value_for_each_job(app, redis_url, redis, caplog, has):
    flushed, prices = [], iter(range(3))

    def prepare():
        if not has("prices"):
            g.prices = {"tea": next(prices)}
        if not has("batch"):
            g.batch = SimpleNamespace(rows=[])
        if not has("tenant"):
            g.tenant = "default"

    app.teardown_appcontext(lambda _: flushed.extend(g.batch.rows))
    service = Service(redis_url)
    service.add("x", lambda _: prepare() or g.batch.rows.append((g.tenant, g.prices["tea"])))
    with app.app_context():
        g.tenant = "lisbon"
        prepare()
        async with serving(service):
            await ask(redis)
            await ask(redis)
        assert flushed == [("lisbon", 1), ("lisbon", 2)]
    assert caplog.text.count('pass `flask_context="inherit-mutable"`') == 2


async def test_by_default_a_private_connection_is_left_alone_without_a_warning(app, redis_url, redis, caplog):
    service = Service(redis_url)
    service.add("x", lambda _: sorted(g))
    with app.app_context(), closing(sqlite3.connect(":memory:", check_same_thread=False)) as g._db:
        g._db.execute("begin")
        async with serving(service):
            assert value(await ask(redis)) == []
        assert g._db.in_transaction
    assert "do not inherit" not in caplog.text


async def test_a_job_keeps_what_a_signal_has_set_for_it(app, redis_url, redis, caplog):
    numbers, events, flushed = iter(range(2)), [], []

    def prepare(_):
        g.number, g.events = next(numbers), events

    app.teardown_appcontext(lambda _: flushed.extend(g.events))
    service = Service(redis_url)
    service.add("x", lambda _: g.events.append(g.number))
    with flask.appcontext_pushed.connected_to(prepare, app), app.app_context():
        async with serving(service):
            await ask(redis)
        assert flushed == [1]
    assert "do not inherit" not in caplog.text


def test_a_value_is_immutable_only_if_all_its_parts_are():
    assert is_immutable((None, 1.5, b"", HTTPMethod.GET, UUID(int=1), Path(), frozenset({Tenant(date.min)})))
    assert not any(map(is_immutable, [[], {}, set(), bytearray(), object(), (1, ([],)), Tenant({})]))


def test_a_value_that_is_too_large_to_examine_counts_as_mutable():
    assert is_immutable((0,) * 998)
    assert not is_immutable((0,) * 999)


async def test_a_cursor_of_a_dead_connection_is_not_inherited(app, redis_url, redis):
    service = Service(redis_url, flask_context="inherit-mutable")
    service.add("x", lambda _: sorted(g))
    with app.app_context():
        g.cursor = sqlite3.connect(":memory:", check_same_thread=False).cursor()
        async with serving(service):
            assert value(await ask(redis)) == ["cursor"]
            g.cursor.connection.close()
            assert value(await ask(redis)) == []


def test_an_unknown_context_is_rejected(redis_url):
    with pytest.raises(ValueError, match="inherit-immutable, inherit-mutable, empty, shared"):
        Service(redis_url, flask_context="own")
