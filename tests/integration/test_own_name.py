"""Real gateways register their names, keep them registered, and report a name that is taken."""

import asyncio
import json

import pytest
from redis.asyncio import Redis

from relay.commands import twins
from relay.store.keys import REGISTRY_NAMES
from rmb_peer.cli import main
from rmb_peer.embedded.valkey_socket import url_in
from rmb_peer.queues import keys
from tests.support.programs import RelayProgram, running, site
from tests.support.waiting import until

pytestmark = pytest.mark.slow


async def until_hash_has(redis, key, field, value):
    await until(lambda: redis.hget(key, field), equals=str(value).encode())


async def test_a_name_is_registered_reported_and_registered_again(tmp_path, capsys):
    relay = RelayProgram(tmp_path / "relay")
    async with (
        running(relay),
        site(tmp_path / "a", [relay.url], "--name", "lisbon", "--names", "faro=77") as a,
        Redis.from_url(url_in(relay.folder)) as relay_store,
    ):
        await until_hash_has(a.redis, keys.NAMES, a.twin, "lisbon")
        await until_hash_has(a.redis, keys.NAMES, 77, "faro")
        async with site(tmp_path / "b", [relay.url], "--name", "lisbon") as b:
            assert "lisbon is taken" in (await b.gateway.event("our name is not registered"))["reason"]
            await until(lambda: b.redis.exists(keys.STATUS_LIVE))
            await asyncio.to_thread(main, ["status", "--redis", b.store.url])
            assert "lisbon is not registered: " in capsys.readouterr().out
        await asyncio.to_thread(twins.main, ["list", "--data", str(relay.folder), "--json"])
        assert [row.get("name") for row in json.loads(capsys.readouterr().out)] == ["lisbon", None]
        await relay_store.flushall()
        await a.redis.flushall()
        await until_hash_has(relay_store, REGISTRY_NAMES, "lisbon", a.twin)
        await until_hash_has(a.redis, keys.NAMES, a.twin, "lisbon")
