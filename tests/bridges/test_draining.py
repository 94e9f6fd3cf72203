"""Standby bridges drain a durable queue that leaves no room in NATS for their lease."""

import asyncio
import json
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from rmb_peer.bridges.app import BridgeProcess
from rmb_peer.bridges.configuration.settings import BridgeSettings, SubscriptionSettings
from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.failover.standby import Standby
from rmb_peer.bridges.nats.lease import NatsLease
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.state.positions import open_file
from rmb_peer.protocol.errors import OtherError
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.bridges.test_standby import IDENTITY
from tests.support.nats import connected, make_stream, nats_server
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.slow

ACCOUNT = "accounts { A { jetstream { max_file: 20K }, users: [{user: a, password: b}] } }\nno_auth_user: a"
QUEUE = Publication("j.>", "J", frozenset({2}), durable=True)


@asynccontextmanager
async def competing(settings, name, terms):
    """A standby that lists its current term in `terms`."""

    async def work(term):
        terms.append(term)
        await asyncio.wait((term.lost, stopping), return_when=asyncio.FIRST_COMPLETED)
        terms.remove(term)

    stop = asyncio.Event()
    stopping = asyncio.create_task(stop.wait())
    standby = Standby(lambda: replace(settings, data=settings.data / name), b"a")
    running = asyncio.create_task(standby.run(stop, work, dict))
    try:
        yield standby
    finally:
        stop.set()
        await asyncio.wait_for(asyncio.gather(running, stopping), PATIENCE_S)


async def fill(connection):
    for size in (1000, 1):
        while "error" not in json.loads((await connection.request("j.x", b"x" * size)).data):
            pass


@pytest.fixture
async def full(tmp_path):
    """The settings of a bridge that was active before its queue filled the account, and a connection."""
    async with nats_server(tmp_path, ACCOUNT) as server, connected(NatsLogin((server.url,))) as connection:
        await make_stream(connection, "J", "j.>", retention="workqueue")
        settings = BridgeSettings(standby=True, nats=NatsLogin((server.url,)), publish=(QUEUE,), data=tmp_path)
        terms = []
        async with competing(settings, "a", terms):
            await (await until(lambda: terms))[0].positions.save("p", "1")
        await fill(connection)
        yield settings, connection


async def test_one_standby_drains_and_saves_nothing_until_there_is_room(full, monkeypatch):
    settings, connection = full
    monkeypatch.setattr(NatsLease, "lacks_room", property(lambda lease: lease._full_until_s > 0))  # never expires
    terms = []
    async with AsyncExitStack() as stack:
        standbys = [await stack.enter_async_context(competing(settings, name, terms)) for name in "ab"]
        await until(lambda: terms and all("without --standby" in one.error for one in standbys))
        await until(lambda: any("another bridge" in one.error for one in standbys))
        (term,) = terms
        assert (term.is_draining, await term.positions.load("p")) == (True, "1")
        with pytest.raises(OtherError, match="needs the lease"):
            await term.positions.save("p", "2")

        await connection.api("STREAM.PURGE.J")
        await until(lambda: [one.is_draining for one in terms] == [False])
        assert not term.is_held()
        await until(lambda: not any(one._draining.state for one in standbys))


async def test_draining_goes_on_if_the_lease_fits_but_a_term_does_not(full, monkeypatch):
    settings, connection = full
    await connection.api("STREAM.PURGE.J", {"seq": 3})
    save = NatsLease.save
    monkeypatch.setattr(NatsLease, "save", lambda lease, name, text: save(lease, name, text.ljust(5000)))
    terms = []
    async with competing(settings, "a", terms):
        assert (await until(lambda: terms))[0].is_draining


async def test_a_standby_does_not_drain_with_less_than_it_has_saved(full):
    """The value could be a closed command, which must stay closed."""
    settings, _ = full
    await open_file(settings.data / "a").save("only here", "1")
    terms = []
    async with competing(settings, "a", terms) as standby:
        await until(lambda: "cannot drain" in standby.error)
    assert not terms


async def test_a_draining_bridge_runs_no_subscription_and_no_bucket():
    wanted = SubscriptionSettings(subject="s.>", stream="S", twin=2)
    bridge = BridgeProcess(BridgeSettings(publish=(QUEUE,), subscribe=(wanted,)), IDENTITY, names=None)
    bridge._term = SimpleNamespace(is_draining=True)
    bridge._nats = Mock()
    bridge._streams = AsyncMock()
    bridge._apply_buckets = AsyncMock()
    applying = asyncio.create_task(bridge._apply(Mock(), Mock()))
    settings, _ = (await until(lambda: bridge._streams.apply.call_args_list))[0].args
    await end_tasks([applying])
    assert (settings.publish, settings.subscribe, bridge._apply_buckets.called) == ((QUEUE,), (), False)
