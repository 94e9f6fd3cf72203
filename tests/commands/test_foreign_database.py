"""Commands in the directory of a site whose settings name another site's Redis database."""

import os

import pytest

from rmb_peer.cli import main
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.twin import Twin, WorkingKey
from rmb_peer.queues import keys
from rmb_peer.registry.persistent_cache import encode_twin
from rmb_peer.registry.urls import network_url
from tests.support.ports import CLOSED
from tests.support.processes import run_here
from tests.support.programs import GatewayProgram, RelayProgram, new_secret, running
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.slow


@pytest.fixture
def site(tmp_path, monkeypatch, redis_url):
    def write(secret, relay=f"ws://127.0.0.1:{CLOSED}", more=""):
        (tmp_path / "key").write_text(secret)
        settings = f'mnemonic-file = "key"\nredis = "{redis_url}"\nrelay = "{relay}"\n{more}'
        (tmp_path / "gateway.toml").write_text(settings)

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("rmb_peer.commands.shared.foreign_database.ANSWER_S_MAX", PATIENCE_S)
    return write


async def outcome(line):
    ended = await run_here(main, *line.split())
    return ended.code, "belongs to twin 1" in ended.err


async def test_commands_do_not_act_as_the_running_gateway_of_another_site(site, tmp_path, redis, redis_url):
    async def has_started():
        return b'"state":"running"' in (await redis.get(keys.STATUS_LIVE) or b"")

    async with running(RelayProgram(tmp_path / "relay")) as relay:
        async with running(GatewayProgram([relay.url], redis_url, secret := new_secret())):
            await until(has_started)
            for unsuspected in (secret, "no identity"):
                site(unsuspected, relay.url)
                assert await outcome("queues") == (0, False)
            site(new_secret())  # perhaps a rotation, which only the offline registry could confirm
            assert await outcome("queues") == (0, True)
            site(new_secret(), relay.url)
            for line in ("send 1 x", "status", "call 1 x", "serve x -- cat", "backup file", "app add x", "twin show 1"):
                assert await outcome(line) == (2, True), line
            assert await outcome(f"queues --redis {redis_url}") == (0, False)
        assert await outcome("queues") == (0, True)  # perhaps a changed mnemonic


async def test_a_working_key_is_the_owner_but_not_in_another_network(site, redis):
    account = Identity.from_secret(secret := new_secret(), "sr25519", os.urandom).account
    twin = Twin(1, b"r" * 32, frozenset(), None, keys=(WorkingKey(account, 1, 2, b"e" + bytes(64)),))
    await redis.set(keys.OWN_RECORD, encode_twin(twin, network_url(b"p" * 32)))
    for key, expected in ((b"p", (0, False)), (b"s", (2, True))):
        site(secret, more=f'registry = "{network_url(key * 32)}"')
        assert await outcome("queues") == expected
