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
import asyncio, sys
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection, connections
from rmb_peer.sdk import Service

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[2]}})
used = []

def rows(request):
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
        while len(used) < int(sys.argv[3]) or any(one.connection for one in used):
            await asyncio.sleep(0.01)

asyncio.run(main())
"""


async def run_program(*arguments):
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", *map(str, arguments), env=environment())
    async with background(process):
        assert await asyncio.wait_for(process.wait(), PATIENCE_S) == 0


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


@pytest.mark.skipif(find_spec("django") is None, reason="Django is not installed")
async def test_no_kind_of_handler_keeps_a_broken_django_connection(redis_url, redis, tmp_path):
    kinds = ["plain", "parts", "awaited", "awaited_parts", "rows"] * 2
    credit = {"list": "credit", "parts": 10, "bytes": 1000}
    await redis.lpush("msgbus.x", *(entry(tag=kind, stream=True, credit=credit) for kind in kinds))
    await run_program(DJANGO, redis_url, tmp_path / "db", len(kinds))
    answers = [await answered(redis) for _ in range(await redis.llen("msgbus.system.reply"))]
    assert [value(one) for one in answers if one["dat"] or one["err"]] == [[7]] * len(kinds)
