"""Idempotency keys of durable messages through the rotation and the revocation of signing keys."""

import base64

import pytest

from tests.support.gateways import request_json
from tests.support.processes import run_peer
from tests.support.programs import RelayProgram, new_secret, running, site


@pytest.mark.release
async def test_only_a_revocation_frees_keys_and_never_for_the_same_message(tmp_path):
    root = new_secret()
    async with (
        running(relay := RelayProgram(tmp_path / "relay")),
        site(tmp_path / "a", [relay.url], secret=root) as a,
        site(tmp_path / "b", [relay.url]) as b,
    ):

        async def change(*words):
            ended = await run_peer("keys", *words, "--relay", relay.url, env={"RMB_MNEMONIC": root})
            assert ended.code == 0, ended

        async def rotate(name):
            await a.gateway.kill()
            await change("rotate", "--out", str(tmp_path / name))
            a.gateway._env["RMB_MNEMONIC"] = (tmp_path / name).read_text()
            await a.gateway.start()

        async def is_duplicate(key, data):
            fields = {"keep": 3600, "one_way": True, "receipt": "delivered", "dat": base64.b64encode(data).decode()}
            await a.redis.lpush("msgbus.system.local", request_json(b.twin, key=key, **fields))
            _, delivered = await a.pop_all(2)
            return delivered.get("duplicate", False)

        assert not await is_duplicate("by-root", b"1")
        await rotate("first")
        assert not await is_duplicate("taken", b"thief")
        assert not await is_duplicate("genuine", b"order")
        await rotate("second")
        assert await is_duplicate("taken", b"owner")
        await change("revoke", "--all")
        await rotate("third")
        assert not await is_duplicate("taken", b"owner")
        assert await is_duplicate("taken", b"again")
        assert await is_duplicate("genuine", b"order")
        assert await is_duplicate("by-root", b"2")
