"""What a relay shows of sites that run twice, and of sites at other relays."""

import asyncio
import time
from contextlib import AsyncExitStack

import pytest

from relay.directory.contacts import ContactBook, read_contacts
from relay.directory.takeovers import QUIET_S, REPEATS, read_clones
from relay.network.status import read_status
from relay.store import keys
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import sign_twin
from tests.support.named_network import named_relay
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.mark.release
async def test_clones_are_flagged_but_not_a_site_whose_line_breaks(tmp_path, caplog):
    caplog.set_level("INFO")
    async with named_relay(tmp_path) as relay, AsyncExitStack() as stack:
        porto, faro = await relay.join("porto"), await relay.join("faro")
        closed = 0
        for site in (faro, porto):
            older = await stack.enter_async_context(relay.client(site))
            for _ in range(REPEATS):
                assert not await read_clones(relay.redis, time.time())
                if site is faro:
                    older.transport.pause_reading()
                newer = await stack.enter_async_context(relay.client(site))
                if site is faro:
                    older.transport.abort()
                older, closed = newer, closed + 1
                await until(lambda count=closed: caplog.text.count("session closed") == count)
                await relay.app.network.monitor.contacts.write()
        await until(lambda: "take turns" in caplog.text)
        assert "clones at 127.0.0.1" in (await relay.command("sites", "porto"))[1]
        status = await read_status(relay.redis, "acme", relay.live.directory, relay.live.relay_key, time.time(), 0)
        [problem] = status.problems()
        assert "porto, from 127.0.0.1" in problem
        assert not await read_clones(relay.redis, time.time() + QUIET_S)

        await relay.redis.delete(keys.CONTACTS)
        assert "connected" in (await relay.command("sites", "faro"))[1]


async def test_a_site_of_another_relay_is_not_shown_as_never_seen(tmp_path):
    async with named_relay(tmp_path) as relay:
        porto = await relay.join("porto")
        assert "never" in (await relay.command("sites"))[1]
        twin = Twin(porto.id, porto.signer.account, frozenset(["127.0.0.1:1"]), None, 2)
        await relay.request("PUT", f"/twins/{porto.id}", sign_twin(twin, porto.signer).to_json())
        assert "uses 127.0.0.1:1" in (await relay.command("sites"))[1]


async def test_contacts_can_be_written_by_two_tasks_at_once(tmp_path):
    async with named_relay(tmp_path) as relay:
        book = ContactBook(relay.redis, time.time)
        book.signed_in(7, "rmb-peer/0.5.0 (directory)")
        await asyncio.gather(book.write(), book.write())
        assert (await read_contacts(relay.redis, [7], time.time()))[7].version == "0.5.0"
