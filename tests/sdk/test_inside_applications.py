"""Services inside a program that exits, or that uses Django."""

import asyncio
import sys
from importlib.util import find_spec

import pytest

from tests.support.processes import background, environment
from tests.support.requests import answered, entry, value
from tests.support.waiting import PATIENCE_S

pytestmark = [pytest.mark.slow, pytest.mark.real_start]

EXITING = """
import sys
url, case = sys.argv[1:]
if case == "gevent":
    import gevent.monkey; gevent.monkey.patch_all()
import asyncio, multiprocessing, threading, time
from rmb_peer.sdk import Service

service = Service(url)
begun = threading.Event()

def plain(request):
    begun.set()
    while not service._stopping.is_set():
        time.sleep(0.01)
    return 7

async def with_a_pool(request):
    begun.set()
    await service._stopping.wait()
    return await asyncio.to_thread(int, 7)

async def outliving(request):
    begun.set()
    while not sys.modules["concurrent.futures.thread"]._shutdown:
        await asyncio.sleep(0.01)
    assert not service._stopping.is_set()
    service.stop()
    return 7

async def with_a_closed_pool(request):
    begun.set()
    while True:
        await asyncio.to_thread(time.sleep, 0.01)

def run():
    if case == "late":
        begun.set()
        threading.main_thread().join()
    service.run()

service.add("x", {"async": with_a_pool, "outliving": outliving, "closed": with_a_closed_pool}.get(case, plain))
threading.Thread(target=run, daemon=case not in ("no daemon", "outliving", "late", "closed")).start()
begun.wait()
if case == "fork":
    child = multiprocessing.get_context("fork").Process()
    child.start()
    child.join()
"""

DJANGO = """
import asyncio, sys, threading
from asgiref.sync import async_to_sync, sync_to_async
from django.conf import settings
from django.db import connection, connections
from rmb_peer.sdk import Service

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[2]}})
"""

BROKEN_CONNECTIONS = """
used = []
runs = []

def is_usable(self):  # as with a database server; SQLite's is always true
    try:
        return bool(self.connection.execute("SELECT 1"))
    except self.Database.Error:
        return False

type(connections["default"]).is_usable = is_usable

def rows(request):
    runs.append(request)
    if not request.tag.startswith("awaited"):
        used.append(connections["default"])
    return connection.cursor().execute("SELECT 7")

def plain(request):
    row = rows(request).fetchone()
    connection.connection.close()  # broken, as after a restart of the database
    return row

def parts(request):
    yield plain(request)

async def awaited(request):
    return await sync_to_async(plain)(request)

async def awaited_parts(request):
    yield await awaited(request)

async def main():
    service = Service(sys.argv[1])
    service.add("x", lambda request: globals()[request.tag](request))
    async with service:
        while len(runs) < int(sys.argv[3]) or any(one.connection for one in used):
            await asyncio.sleep(0.01)

asyncio.run(main()) if sys.argv[4] == "asyncio" else async_to_sync(main)()
"""

SHARED_THREAD = """
threads = []
unblock = threading.Event()

async def query(request):
    threads.append(await sync_to_async(threading.current_thread)())

async def without_query(request):
    unblock.set()

async def main():
    cursor = await sync_to_async(lambda: connection.cursor().execute("SELECT 7"))()
    blocked = asyncio.create_task(sync_to_async(unblock.wait)())
    service = Service(sys.argv[1])
    service.add("x", query, concurrency=4)
    service.add("y", without_query)
    async with service:
        await blocked
        while len(threads) < 8:
            await asyncio.sleep(0.01)
    assert set(threads) == {await sync_to_async(threading.current_thread)()}
    assert await sync_to_async(lambda: cursor.fetchone())() == (7,)

asyncio.run(main())
"""

needs_django = pytest.mark.skipif(find_spec("django") is None, reason="Django is not installed")


async def run_program(*arguments):
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", *map(str, arguments), env=environment())
    async with background(process):
        assert await asyncio.wait_for(process.wait(), PATIENCE_S) == 0


@pytest.mark.ci_rows("fork")
@pytest.mark.parametrize("case", ["fork", "async", "no daemon", "outliving", "late", "closed", "gevent"])
async def test_an_exit_finishes_the_running_request_and_leaves_the_others(redis_url, redis, case, capfd):
    if case == "gevent" and find_spec("gevent") is None:
        pytest.skip("gevent is not installed")
    waiting = [entry(ref=uid) for uid in "abc"]
    await redis.lpush("msgbus.x", *waiting)
    await run_program(EXITING, redis_url, case)
    if case in ("late", "closed"):
        assert "retry command=x uid=a attempt=1 reason=" in capfd.readouterr().err
    else:
        assert value(await answered(redis)) == 7
        del waiting[0]
    assert await redis.lrange("msgbus.x", 0, -1) == waiting[::-1]


@needs_django
async def test_async_handlers_share_djangos_thread_and_leave_its_cursors_open(redis_url, redis, tmp_path):
    await redis.lpush("msgbus.x", *(entry(ref=uid) for uid in "abcdefgh"))
    await redis.lpush("msgbus.y", entry())
    await run_program(DJANGO + SHARED_THREAD, redis_url, tmp_path / "db")


@needs_django
@pytest.mark.parametrize("runner", ["asyncio", "asgiref"])
async def test_no_kind_of_handler_gets_a_broken_django_connection(redis_url, redis, tmp_path, runner):
    kinds = ["plain", "parts", "awaited", "awaited_parts", "rows"] * 2
    credit = {"list": "credit", "parts": 10, "bytes": 1000}
    await redis.lpush("msgbus.x", *(entry(tag=kind, stream=True, credit=credit) for kind in kinds))
    await run_program(DJANGO + BROKEN_CONNECTIONS, redis_url, tmp_path / "db", len(kinds), runner)
    answers = [await answered(redis) for _ in range(await redis.llen("msgbus.system.reply"))]
    assert [value(one) for one in answers if one["dat"] or one["err"]] == [[7]] * len(kinds)
