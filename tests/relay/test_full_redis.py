"""A relay whose Redis is at `maxmemory`."""

import pytest

from relay.mailboxes.base import MailboxFailed, MailboxFull
from relay.mailboxes.retention import Retention
from rmb_peer.protocol.address import Address
from tests.support.federation import nodes
from tests.support.relay import receive, request, send
from tests.support.waiting import until

pytestmark = pytest.mark.slow


async def test_it_starts_and_its_mailboxes_and_outbox_drain(tmp_path):
    async with nodes(tmp_path, 2) as [full, other]:
        for twin, node in ((7, full), (8, full), (9, other)):
            full.directory.add(twin, relays=(node.name,))
        await other.down()
        async with full.client(7) as sender:
            for twin in (8, 9):
                await send(sender, request(7, twin, f"for-{twin}"))
            await until(lambda: full.waiting_is(other.name, 1))
            await until(lambda: full.store.xlen("stream:8"))
        await full.stop()
        await full.store.config_set("maxmemory", 1)
        await full.start()
        await other.start()
        async with full.client(8) as near, other.client(9) as far:
            assert [(await receive(near)).uid, (await receive(far)).uid] == ["for-8", "for-9"]
        await until(lambda: full.waiting_is(other.name, 0))


async def test_the_default_total_follows_maxmemory_and_a_full_redis_opens_no_mailbox(tmp_path):
    async with nodes(tmp_path, 1) as [node]:
        await node.stop()
        await node.store.config_set("maxmemory", 10_000_000)
        await node.start()
        await node.store.config_set("maxmemory", 0)
        await node.app.mailboxes.append(Address(6), bytes(3_500_000), 300)
        with pytest.raises(MailboxFull, match="this twin: at most 4000000"):
            await node.app.mailboxes.append(Address(6), bytes(1_000_000), 300)
        await node.app.mailboxes.append(Address(7), bytes(3_500_000), 300)
        with pytest.raises(MailboxFull, match="8000000"):
            await node.app.mailboxes.append(Address(8), bytes(1_500_000), 300)
        await node.store.config_set("maxmemory", 1)
        with pytest.raises(MailboxFailed, match="OOM"):
            await node.app.mailboxes.append(Address(9), b"x", 300, payers="7")
    assert Retention(stored_bytes=10**9).within(10_000_000).total_bytes == 10**9


@pytest.mark.parametrize(
    ("given", "maxmemory", "disk_bytes", "total_bytes", "twin_bytes"),
    [
        ({}, 0, 0, 4 * 2**30, 2**29),
        ({}, 1000, 6000, 800, 400),
        ({}, 0, 600, 200, 100),
        ({"stored_bytes": 900}, 1000, 600, 900, 450),
        ({"twin_bytes": 700}, 1000, 0, 800, 700),
    ],
)
def test_only_defaults_follow_the_memory_and_the_disk(given, maxmemory, disk_bytes, total_bytes, twin_bytes):
    limits = Retention(**given).within(maxmemory, disk_bytes)
    assert (limits.total_bytes, limits.twin_bytes) == (total_bytes, twin_bytes)
