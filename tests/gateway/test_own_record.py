"""Our own record while the gateway runs: when it is looked at, and what happens when the registry has lost it."""

import asyncio
import os
import time
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from pathlib import Path

import pytest

from rmb_peer.gateway.app import Gateway
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.gateway.identity import own_record
from rmb_peer.gateway.identity.own_record import NewTwinId, OwnRecord, OwnStanding, urls_of_record
from rmb_peer.gateway.identity.registration import DesiredRecord
from rmb_peer.protocol.signatures import Signer
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.registry.exclusions import SUSPENDED, Exclusion, Exclusions
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.registry.relay_hosted import RelayHostedRegistry
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.transport.outgoing_envelope import LinkStatus
from tests.support.gateways import new_identity
from tests.support.hosted_registry import hosted, signer
from tests.support.memory_queues import MemoryQueues
from tests.support.ports import CLOSED
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S, until

A, B = "a.test", "b.test"


class Forgetful(MemoryRegistry):
    """A registry that loses its data, and is away, when the test says so."""

    def __init__(self) -> None:
        super().__init__()
        self.puts = 0
        self.failure: Exception | None = None
        self.returned: Callable[[], None] = lambda: None

    async def put(self, signer: Signer, relays: frozenset[str], public_key: bytes | None) -> Twin:
        self.puts += 1
        if self.failure is not None:
            raise self.failure
        return await super().put(signer, relays, public_key)

    def on_return(self, call: Callable[[], None]) -> None:
        self.returned = call

    def forget_relays(self, twin: Twin) -> None:
        """As somebody else with the same key."""
        self._twins[twin.id] = replace(twin, relays=frozenset())

    def lose_everything(self) -> None:
        """As a host that was set up anew."""
        returned, puts = self.returned, self.puts
        self.__init__()  # type: ignore[misc]
        self.returned, self.puts = returned, puts


class Links:
    """One link, as a gateway sees it."""

    def __init__(self) -> None:
        self.connected, self.looks = True, 0
        self.last_error: tuple[float, str] | None = None

    async def checked_again(self) -> None:
        """Wait until the gateway has looked at the link a few more times."""
        enough = self.looks + 10
        await until(lambda: self.looks >= enough)

    def __call__(self) -> list[LinkStatus]:
        self.looks += 1
        return [LinkStatus("ws://a.test", self.connected, "rmb.2", None, 0, self.last_error)]


@pytest.fixture
def registry() -> Forgetful:
    return Forgetful()


@pytest.fixture
def links() -> Links:
    return Links()


@pytest.fixture
async def watched(
    registry: Forgetful, links: Links, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator["asyncio.Task[None]"]:
    """The task that looks after the record of twin 1."""
    monkeypatch.setattr(own_record, "LOOK_S", 0.001)
    queues = MemoryQueues(now=time.monotonic, random_bytes=os.urandom)
    ours = OwnRecord(registry, queues, new_identity(), DesiredRecord(frozenset({A})), "memory:")
    task = asyncio.create_task(ours.look_after(await ours.find(), links))
    yield task
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    await ours.close()


def _refused(links: Links) -> None:
    links.last_error = (7.0, "relay refused the connection")


def _lost(links: Links) -> None:
    links.connected = False


@pytest.mark.parametrize("what", [_refused, _lost, None])
async def test_a_lost_record_is_written_again(
    registry: Forgetful, links: Links, watched: "asyncio.Task[None]", what: Callable[[Links], None] | None
) -> None:
    """When a relay refuses us or was away, and when the registry was; and not all the time."""
    await links.checked_again()
    assert registry.puts == 1
    registry.lose_everything()
    if what is None:
        registry.returned()
    else:
        what(links)
    await until(lambda: registry.puts == 2)
    found = await registry.get(1)
    assert found is not None
    assert found.relays == {A}
    await links.checked_again()
    assert registry.puts == 2
    assert not watched.done()


async def test_a_record_that_changed_is_told(
    registry: Forgetful, watched: "asyncio.Task[None]", caplog: pytest.LogCaptureFixture
) -> None:
    """Once, with what it says now."""
    caplog.set_level("INFO", "rmb.gateway")
    ours = await registry.get(1)
    assert ours is not None
    registry.forget_relays(ours)
    registry.returned()
    await until(lambda: registry.puts == 2)
    registry.returned()
    await until(lambda: registry.puts == 3)
    assert caplog.text.count("our record in the registry is new") == 1
    assert not watched.done()


async def test_links_stop_waiting_once_a_lost_record_is_back(registry, links, monkeypatch):
    """A restored relay rejects a site that joined after its backup, which makes the link wait long."""
    monkeypatch.setattr(own_record, "LOOK_S", 0.001)
    queues, hurried = MemoryQueues(now=time.monotonic, random_bytes=os.urandom), asyncio.Event()
    ours = OwnRecord(registry, queues, new_identity(), DesiredRecord(frozenset({A})), "memory:")
    twin = await ours.find()
    task = asyncio.create_task(ours.look_after(twin, links, on_change=hurried.set))
    await links.checked_again()
    assert not hurried.is_set()
    registry.forget_relays(twin)
    _refused(links)
    await until(hurried.is_set)
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


async def test_another_id_is_reported(registry: Forgetful, watched: "asyncio.Task[None]") -> None:
    """Somebody else has ours by now: the gateway has to begin anew."""
    registry.lose_everything()
    await registry.put(signer("faster"), frozenset(), None)
    registry.returned()
    with pytest.raises(NewTwinId):
        await asyncio.wait_for(watched, PATIENCE_S)


async def test_a_registry_that_refuses_ends_nothing(
    registry: Forgetful, links: Links, watched: "asyncio.Task[None]", caplog: pytest.LogCaptureFixture
) -> None:
    """A gateway that runs goes on; one that is away is asked until it answers."""
    registry.failure = RegistryRefused("full")
    registry.returned()
    await until(lambda: "our record may be wrong" in caplog.text)
    registry.failure = RegistryUnavailable("away")
    registry.returned()
    await until(lambda: registry.puts == 3)
    registry.failure = None
    await until(lambda: registry.puts == 4)
    assert not watched.done()


async def test_a_key_that_was_revoked_during_a_suspension_is_named(registry, links, monkeypatch):
    """With that key, the gateway cannot learn that the suspension has ended."""
    monkeypatch.setattr(own_record, "LOOK_S", 0.001)
    monkeypatch.setattr(own_record, "RETRY_S_FIRST", 0.001)
    outages = []

    async def report(reason):
        outages.append(reason)

    queues = MemoryQueues(now=time.monotonic, random_bytes=os.urandom)
    ours = OwnRecord(registry, queues, new_identity(), DesiredRecord(frozenset({A})), "memory:", report)
    twin = await ours.find()
    exclusions = Exclusions()
    standing = OwnStanding(twin.id, ours, exclusions)
    await exclusions.apply([Exclusion(twin.id, b"", SUSPENDED)])
    watching = asyncio.create_task(ours.look_after(twin, links))
    try:
        for failure, shown, outage in [
            (RegistryUnavailable("401"), "suspended", "401"),
            (RegistryRefused("revoked"), "revoked", None),
            (None, "suspended", None),
        ]:
            registry.failure = failure
            registry.returned()
            await until(lambda shown=shown, outage=outage: shown in standing.problem() and outages[-1] == outage)
    finally:
        await end_tasks([watching])


@pytest.mark.slow
async def test_a_gateway_begins_anew_under_another_id(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The registry lost its data, and another twin was faster: the gateway runs on by itself."""
    monkeypatch.setattr(own_record, "LOOK_S", 0.01)
    async with valkey(tmp_path, port=0) as (store, redis), hosted(redis) as url:
        other = RelayHostedRegistry(url)
        assert (await other.put(signer("faster"), frozenset(), None)).id == 1
        await other.close()
        before_us = {key: await redis.dump(key) for key in await redis.keys("rmb:registry:*")}
        await redis.flushall()
        config = GatewayConfig(key_type="ed25519", redis=store.url, relay=(f"ws://127.0.0.1:{CLOSED}",), registry=url)
        gateway = Gateway(config, new_identity())
        running = asyncio.create_task(gateway.run())
        await until(lambda: gateway.twin is not None)
        assert gateway.twin is not None
        assert gateway.twin.id == 1
        async with redis.pipeline(transaction=True) as at_once:
            at_once.delete(*await redis.keys("rmb:registry:*"))
            for key, value in before_us.items():
                at_once.restore(key, 0, value)
            await at_once.execute()
        await until(lambda: gateway.twin is not None and gateway.twin.id == 2)
        await until(lambda: redis.hget("rmb:status", "twin"), equals=b"2")
        gateway.stop()
        await asyncio.wait_for(running, PATIENCE_S)


def test_relays_that_only_the_record_names() -> None:
    """People use them to reach us, so we connect to them, too; four are the most."""
    twin = Twin(1, bytes(32), frozenset({A, B, "c.test:81"}), None)
    wish = DesiredRecord(frozenset({A}))
    assert urls_of_record(twin, ["wss://a.test"], wish) == ["wss://a.test", "wss://b.test", "wss://c.test:81"]
    assert urls_of_record(twin, ["ws://a.test"] * 3, wish) == ["ws://a.test"] * 3 + ["ws://b.test"]
    assert urls_of_record(twin, ["ws://10.0.0.1"], DesiredRecord(frozenset({"10.0.0.1"}))) == ["ws://10.0.0.1"]
