"""`status` and `doctor` name a wrong clock and a store that lost data."""

import json
import time

import pytest
from redis import Redis

from rmb_peer.commands import status
from rmb_peer.commands.diagnostics.store import _gateway
from rmb_peer.inspection.store_reader import StoreReader
from rmb_peer.queues import keys
from tests.support.services import emptied


@pytest.fixture
async def redis(store_of_worker):
    async with emptied(store_of_worker):
        with Redis.from_url(store_of_worker, client_name=keys.GATEWAY_CLIENT_PREFIX + "1") as client:
            yield client


@pytest.mark.parametrize(("off_s", "known_s", "stale"), [(-7200, -7200, False), (7200, 7200, False), (7200, 0, True)])
async def test_freshness_allows_for_the_gateway_clock(redis, off_s, known_s, stale):
    redis.set(keys.STATUS_LIVE, json.dumps({"at_s": time.time() + off_s, "every_s": 100, "ahead_of_store_s": known_s}))
    assert StoreReader(redis).status()["stale"] == stale


async def test_the_cause_is_shown(redis, store_of_worker, capsys):
    live = {"at_s": time.time(), "clock_problem": "this machine is 7200 s behind: use NTP", "store_rollbacks": 1}
    redis.set(keys.STATUS_LIVE, json.dumps(live))
    status.main(["--redis", store_of_worker])
    printed, findings = capsys.readouterr().out, str(list(_gateway(StoreReader(redis))))
    assert "7200 s behind" in printed and "store lost data" in printed
    assert "7200 s behind" in findings and "flushed" in findings
