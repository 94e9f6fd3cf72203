"""What the links to the relays tell a site about its copy of the directory."""

import asyncio
import time
from contextlib import asynccontextmanager
from types import SimpleNamespace

from rmb_peer.endpoint import directory_watch
from rmb_peer.endpoint.directory_hold import DirectoryHold
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.directory.announcements import encode_digest
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.transport.inbox import Inbox
from rmb_peer.transport.relay_pool import RelayPool
from tests.support.network_views import LoneView
from tests.support.relay import token
from tests.support.scripted_relay import scripted_relay
from tests.support.waiting import until


@asynccontextmanager
async def linked(make_part):
    """Yield a relay, to which a pool connects while the part that `make_part` builds for it runs."""
    async with scripted_relay() as relay:
        pool = RelayPool(
            [relay.url],
            Inbox(),
            token_for=lambda name: token(Address(7), audience=name),
            clock=time.monotonic,
            wall_clock=time.time,
            random=lambda: 0.5,
            message_bytes_max=1000,
            twin=7,
        )
        tasks = [asyncio.create_task(part.run()) for part in (make_part(pool), pool)]
        try:
            await until(lambda: pool.anyone_connected.is_set() and relay.connections)
            yield relay
        finally:
            await end_tasks(tasks)


async def test_a_site_that_comes_online_reads_the_directory():
    view = LoneView()
    reads = []

    async def catch_up():
        reads.append(view.returns)

    async with linked(lambda pool: DirectoryHold(pool, view, SimpleNamespace(catch_up=catch_up, doubt=len))):
        await until(lambda: reads == [1])


async def test_a_metered_site_polls_when_its_relay_announces_another_digest(monkeypatch):
    monkeypatch.setattr(directory_watch, "LOOK_S", 0.01)
    decisions = []
    async with linked(lambda pool: directory_watch.DirectoryWatch(pool, LoneView(), decisions.append)) as relay:
        await until(lambda: decisions)
        assert not any(decisions)
        await relay.connections[7].pong(encode_digest(COMMON, 1))
        await until(lambda: decisions[-1])
