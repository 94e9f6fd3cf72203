"""Concurrent jobs share nothing that Flask or Django keeps per request."""

import asyncio
import sys
import threading

import pytest

from rmb_peer.sdk.flask_contexts import _warn_of_sharing
from rmb_peer.sdk.handling import Command, Request
from tests.support.processes import environment
from tests.support.waiting import PATIENCE_S, until

KINDS = ["plain", "wrapped", "parts", "returned_parts", "awaited", "awaited_parts"]


class Parts(list):
    async def open(self):
        pass

    async def send(self, payload):
        self.append(payload.data)


def run(command, uid):
    return asyncio.create_task(command.answer(Request("7", "x", b"", None, None, uid, 0, stream=True), Parts()))


@pytest.fixture
def flask():
    return pytest.importorskip("flask", reason="needs the extra test-frameworks")


@pytest.mark.parametrize("kind", KINDS)
async def test_each_flask_job_has_a_context_that_ends_with_its_error(flask, kind):
    app = flask.Flask(__name__)
    both = threading.Barrier(2, timeout=PATIENCE_S)
    ended = {}

    @app.teardown_appcontext
    def note(error):
        ended[flask.g.get("uid")] = type(error), flask.g.get("thread") is threading.current_thread()

    def begin(request):
        assert "uid" not in flask.g
        flask.g.uid = request.uid

    def end(request):
        flask.g.thread = threading.current_thread()
        assert flask.g.uid == request.uid
        if request.uid == "bad":
            raise KeyError

    def plain(request):
        begin(request)
        both.wait()
        end(request)

    def parts(request):
        yield plain(request)

    def returned_parts(request):
        begin(request)
        return (end(request) for _ in [both.wait()])

    async def later(request):
        await asyncio.to_thread(both.wait)
        end(request)

    def wrapped(request):
        begin(request)
        return later(request)

    async def awaited(request):
        await wrapped(request)

    async def awaited_parts(request):
        yield await awaited(request)

    command = Command("x", locals()[kind], concurrency=2)
    with app.app_context():
        flask.g.uid = "service"
        results = await asyncio.gather(run(command, "good"), run(command, "bad"))
        assert [one.error for one in results] == [None, (500, "the service failed: KeyError")]
        assert ended == {"good": (type(None), True), "bad": (KeyError, True)}
        assert flask.g.uid == "service"
    command.close()


async def test_a_flask_context_lasts_until_a_timed_out_thread_returns(flask):
    app = flask.Flask(__name__)
    ended = []
    app.teardown_appcontext(ended.append)
    begun, released = threading.Event(), threading.Event()
    command = Command("x", lambda _: begun.set() or released.wait(PATIENCE_S))
    with app.app_context():
        job = run(command, "slow")
        await until(begun.is_set)
        job.cancel()
        await asyncio.wait([job])
        ended_early = list(ended)
        released.set()
        await until(lambda: len(ended), equals=1)
    assert not ended_early
    command.close()


@pytest.mark.slow
@pytest.mark.parametrize("is_stored", [True, False])
async def test_a_change_of_a_row_that_the_program_holds_is_saved(flask, tmp_path, caplog, is_stored):
    _warn_of_sharing.cache_clear()
    app = flask.Flask(__name__)
    app.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{tmp_path}/db"
    db = pytest.importorskip("flask_sqlalchemy").SQLAlchemy(app)

    class Till(db.Model):
        total = db.Column(db.Integer, primary_key=True)

    def add(_):
        till.total += 1
        db.session.commit()
        sessions.append(db.session())

    sessions = []
    command = Command("x", add)
    with app.app_context():
        db.create_all()
        db.session.add(till := Till(total=1))
        if is_stored:
            db.session.commit()
        assert (await run(command, "shared")).error is None
        with db.engine.connect() as connection:
            assert connection.scalar(db.select(Till.total)) == 2
        assert "db.session.close()" in caplog.text
        db.session.refresh(till)
        db.session.close()
        assert (await run(command, "own")).error is None
        assert [one is db.session() for one in sessions] == [True, False]
        db.engine.dispose()
    command.close()


DJANGO = """
import asyncio, threading
from django.conf import settings
from django.db import connections
from django.utils import timezone
from rmb_peer.sdk.handling import Command
from tests.frameworks.test_job_contexts import run

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3"}}, TIME_ZONE="UTC")
both = threading.Barrier(2, timeout=60)
used = []

def plain(request):
    timezone.activate(request.uid)
    used.append(connections["default"])
    both.wait()
    assert timezone.get_current_timezone_name() == request.uid

def parts(request):
    yield plain(request)

async def awaited(request):
    timezone.activate(request.uid)
    await asyncio.to_thread(both.wait)
    assert timezone.get_current_timezone_name() == request.uid

async def main():
    timezone.activate("UTC")
    for handler in (plain, parts, awaited):
        command = Command("x", handler, concurrency=2)
        assert not any(one.error for one in await asyncio.gather(run(command, "CET"), run(command, "EET")))
    assert len(set(map(id, used))) == 4 and timezone.get_current_timezone_name() == "UTC"

asyncio.run(main())
"""


@pytest.mark.slow
async def test_each_django_job_has_its_own_time_zone_and_each_thread_its_connection():
    pytest.importorskip("django", reason="needs the extra test-frameworks")
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", DJANGO, env=environment())
    assert await process.wait() == 0
