"""The examples of docs/guides/frameworks.md, under real gunicorn, uvicorn and PostgreSQL."""

import asyncio
import re
import signal
import subprocess
import sys
from contextlib import contextmanager
from importlib.util import find_spec

import pytest
from aiohttp import ClientSession
from redis import Redis

from rmb_peer.queues import keys
from rmb_peer.sdk import Client
from tests.support.postgres import needs_postgres, postgres
from tests.support.processes import ROOT, environment
from tests.support.waiting import PATIENCE_S, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not find_spec("gunicorn"), reason="needs the extra test-frameworks"),
]

ORDERS = 200
SLOW_INSERTS = "ALTER TABLE orders_order ADD CHECK (pg_sleep(0.1) IS NOT NULL)"


@contextmanager
def web_server(example, words, log, **variables):
    """Run a server in an example's directory, and expect a graceful stop."""
    options = {"cwd": ROOT / "examples" / example, "env": environment(HOME=str(log.parent), **variables)}
    with (
        log.open("a") as output,
        subprocess.Popen([sys.executable, "-m", *words.split()], stdout=output, stderr=output, **options) as server,
    ):
        try:
            yield server
        finally:
            server.terminate()
            try:
                server.wait(PATIENCE_S)
            finally:
                server.kill()
                print(log.read_text()[-20_000:])  # pytest shows it after a failure


async def get(log, path):
    address = await until(lambda: re.search(r"http://127\.0\.0\.1:\d+", log.read_text()))
    async with ClientSession() as http, http.get(address[0] + path) as response:
        return response.status, await response.json()


@pytest.fixture
def database():
    with postgres() as server:
        server.run("createdb", "orders")
        migrate = [sys.executable, "-m", "django", "migrate", "--run-syncdb", "--settings", "settings"]
        subprocess.run(migrate, cwd=ROOT / "examples/django", env=environment(**server.variables), check=True)
        server.run("psql", "-Xc", SLOW_INSERTS, "orders")  # so that the reload and the outage meet running jobs
        yield server


@pytest.mark.release
@needs_postgres
@pytest.mark.parametrize("outage_s", [0, pytest.param(60, marks=pytest.mark.long_simulation)])
async def test_django_saves_each_order_once_through_a_reload_and_an_outage(rmb_network, database, tmp_path, outage_s):
    shop, office, log = rmb_network.a, rmb_network.b, tmp_path / "log"

    def saved():
        return re.findall(rf"saved \d+/{outage_s}-(\d+) at attempt (\d+)", log.read_text())

    async def send(numbers):
        async with Client(shop.redis_url) as client:
            for number in numbers:
                await client.send(office.twin, "order.new", number, key=f"{outage_s}-{number}", timeout_s=PATIENCE_S)

    await send(range(ORDERS - 20))
    words = "gunicorn --workers 2 --bind 127.0.0.1:0"
    with web_server("django", words, log, RMB_REDIS=office.redis_url, **database.variables) as gunicorn:
        await until(lambda: len(saved()) >= 10)
        gunicorn.send_signal(signal.SIGHUP)
        await until(lambda: log.read_text().count("Worker exiting") >= 2 and len(saved()) >= ORDERS // 2)
        database.stop()
        await send(range(ORDERS - 20, ORDERS))
        await until(lambda: "OperationalError" in log.read_text())
        await asyncio.sleep(outage_s)
        database.start()
        await until(lambda: len(saved()) >= ORDERS, PATIENCE_S + outage_s)
        assert await get(log, "/") == (200, {"orders": ORDERS})
    assert sorted(int(number) for number, _ in saved()) == list(range(ORDERS))
    assert max(int(attempt) for _, attempt in saved()) > 1
    for site in (shop, office):
        with Redis.from_url(site.redis_url) as redis:
            assert redis.xlen(keys.DEAD) == 0


@pytest.mark.release
async def test_fastapi_serves_calls_and_stops(rmb_network, tmp_path):
    near, far, words = tmp_path / "near", tmp_path / "far", "uvicorn main:app --port 0"
    with (
        web_server("fastapi", words, near, RMB_REDIS=rmb_network.a.redis_url),
        web_server("fastapi", words, far, RMB_REDIS=rmb_network.b.redis_url),
    ):
        assert await get(near, f"/stock/{rmb_network.b.twin}/bolts") == (200, 12)
        assert (await get(far, "/stock/nowhere/bolts"))[0] == 502
    for log in (near, far):
        assert "Application shutdown complete" in log.read_text()
        assert "Traceback" not in log.read_text()
