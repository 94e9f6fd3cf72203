"""Only `status --check` waits for the heartbeats that a restarted Redis lacks, and only for a limited time."""

import json
from types import SimpleNamespace

import pytest
from aiohttp import web
from redis import Redis

from relay.cli import main as relay_main
from rmb_peer.commands import status
from rmb_peer.queues import keys
from rmb_peer.store import restart_wait
from tests.inspection.test_health import publish
from tests.support.hosted_registry import serve
from tests.support.processes import run_here
from tests.support.services import valkey


@pytest.fixture
def clock(monkeypatch):
    """The clock of the wait, which does not really sleep. It calls `on_pause` instead."""
    clock = SimpleNamespace(now_s=0, on_pause=lambda: None, monotonic=lambda: clock.now_s)

    def sleep(seconds):
        clock.now_s += seconds
        clock.on_pause()

    clock.sleep = sleep
    monkeypatch.setattr(restart_wait, "time", clock)
    return clock


@pytest.mark.parametrize(
    ("redis_up_s", "program_up_s", "waited_s"),
    [(0, 60, 12), (9, 60, 3), (12, 60, 0), (3, 3.5, 0), (-3600, 60, 0), (None, 60, 0), (0, None, 0)],
)
def test_the_wait_ends_when_redis_is_twelve_seconds_old(clock, redis_up_s, program_up_s, waited_s):
    list(restart_wait.rechecks(redis_up_s, program_up_s))
    assert clock.now_s == waited_s


@pytest.mark.slow
async def test_a_gateways_check_waits_for_its_recovery(tmp_path, clock):
    async with valkey(tmp_path, port=0) as (server, _):
        with Redis.from_url(server.url, client_name=f"{keys.GATEWAY_CLIENT_PREFIX}test") as gateway:
            publish(gateway)
            live = json.loads(gateway.get(keys.STATUS_LIVE)) | {"state": "running", "started_at_s": 0}
            gateway.set(keys.STATUS_LIVE, json.dumps(live | {"store_trouble": "connection lost"}))
            assert ((await run_here(status.main, "--redis", server.url)).code, clock.now_s) == (0, 0)
            assert (await run_here(status.main, "--check", "--redis", server.url)).code == status.EXIT_UNHEALTHY
            clock.now_s = 0
            clock.on_pause = lambda: gateway.set(keys.STATUS_LIVE, json.dumps(live))
            assert (await run_here(status.main, "--check", "--redis", server.url)).code == 0
            assert clock.now_s == restart_wait.PAUSE_S


@pytest.mark.slow
async def test_a_relays_check_waits_for_its_recovery(tmp_path, clock):
    async def metrics(_):
        return web.Response(text="process_start_time_seconds 1\nrelay_worker_connections 0\n")

    async def ready(_):
        return web.json_response({}, status=200 if clock.now_s else 503)

    app = web.Application()
    app.add_routes([web.get("/metrics", metrics), web.get("/readyz", ready)])
    async with valkey(tmp_path, port=0) as (server, _), serve(app) as url:
        (config := tmp_path / "relay.toml").write_text(f'redis = "{server.url}"\n')
        words = "status", "--url", url, "--config", str(config), "--interval-s=0"
        assert ((await run_here(relay_main, *words)).code, clock.now_s) == (1, 0)
        assert ((await run_here(relay_main, *words, "--check")).code, clock.now_s) == (0, restart_wait.PAUSE_S)
