"""What a removed relay cannot do, even with the network key, and that a relay cannot resist its removal."""

import json
import time

import aiohttp
import pytest

from relay.directory.store import DirectoryStore
from rmb_peer.protocol.directory.entry import EPOCH_MAX, SEQUENCE_MAX, Version
from rmb_peer.protocol.directory.facts import Membership, Relay, sign_fact
from tests.relay.network.test_relays import host  # noqa: F401
from tests.support.directory import key_of
from tests.support.named_network import named_relay
from tests.support.ports import server_port
from tests.support.waiting import until

pytestmark = pytest.mark.slow

ADMIN = Membership(7, "admins")


@pytest.fixture
async def relay(tmp_path):
    async with named_relay(tmp_path) as running:
        yield running


async def post(relay, *versions):
    entries = [sign_fact(relay.live.network.signer(), ADMIN, Version(*one)).to_json() for one in versions]
    return (await relay.request("POST", "/network/entries", {"entries": entries}))[1]["added"]


@pytest.mark.release
async def test_no_posted_version_freezes_the_directory_and_the_primary_reports_each_entry(relay, caplog):
    await relay.join("porto")
    assert "network key" not in caplog.text
    assert await post(relay, (1, 5), (1, SEQUENCE_MAX), (EPOCH_MAX, 1)) == 1
    assert "someone else uses the network key" in caplog.text and "impossible version" in caplog.text
    async with aiohttp.request("GET", f"http://{relay.name}/metrics") as response:
        assert "relay_directory_foreign_total 3\n" in await response.text()
    assert await post(relay, (int(time.time()), 2**52)) == 1
    assert "promote --force" in (await relay.command("remove", "porto"))[2]
    assert [(await relay.command(*words))[0] for words in (("promote", "--force"), ("remove", "porto"))] == [0, 0]


async def test_the_last_version_does_not_spread_from_a_relay_that_has_stored_it(host):  # noqa: F811
    a = await (await host("a")).found()
    b = await (await host("b")).join(a)
    last = sign_fact(b.live.network.signer(), ADMIN, Version(EPOCH_MAX, 1))
    await DirectoryStore(b.redis).merge([last])
    code, _, errors = await b.command("promote", "--force")
    assert code == 1 and "create a new network" in errors
    await until(lambda: a.app.metrics.directory_foreign)
    await a.join("porto")


async def test_a_relay_is_removed_whatever_name_it_has_taken(relay):
    async def others():
        return [row for row in json.loads((await relay.command("relays", "--json"))[1])["relays"] if not row["this"]]

    def listed(number, *aliases):
        return Relay(key_of(number), f"ws://127.0.0.1:{server_port()}", None, aliases)

    await relay.live.writer.add(listed(1), listed(2), listed(3))
    first, second, _ = sorted(await others(), key=lambda row: row["key"])
    assert first["id"] in (await relay.command("relays"))[1]
    await relay.live.writer.add(listed(1), listed(3, "old", second["id"]))
    code, _, errors = await relay.command("relays", "remove", second["id"])
    assert code == 1 and second["key"] in errors
    for left, word in ((2, first["id"]), (1, second["key"]), (0, "old")):
        assert (await relay.command("relays", "remove", word))[0] == 0
        assert len(await others()) == left
