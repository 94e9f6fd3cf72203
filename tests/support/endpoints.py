"""Endpoints in this process, without a gateway."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.endpoint import Endpoint, Handler
from rmb_peer.endpoint.gate import Gate
from rmb_peer.endpoint.guests import Guests
from rmb_peer.endpoint.policy import ALL_OWN_SITES, Policy
from rmb_peer.endpoint.relays import Relays
from rmb_peer.endpoint.sender import LocalTwin
from rmb_peer.protocol.identity import Identity
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.exclusions import Exclusions
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.runtime.concurrency.tasks import Stopped, until_stopped
from tests.support.gateways import new_identity
from tests.support.waiting import PATIENCE_S


@asynccontextmanager
async def running_endpoint(
    registry: MemoryRegistry, relay_url: str, identity: Identity | None = None, **handlers: Handler
) -> AsyncIterator[Endpoint]:
    """A connected endpoint. It ends like a killed process: the relay keeps what was not settled.

    Args:
        registry: gets its record.
        relay_url: where it connects.
        identity: by default a new one.
        handlers: by prefix; they are there before the first message.
    """
    identity = identity or new_identity()
    twin = await registry.put(identity.signer, frozenset({"localhost"}), identity.public_key)
    async with until_stopped() as tasks:
        cache = CachedRegistry(registry, absent_s=0.05, refresh_s=0.0)
        endpoint = Endpoint(LocalTwin(twin.id, identity), Relays([relay_url]), cache, tasks, policy=ALL_OWN_SITES)
        for prefix, handler in handlers.items():
            endpoint.on_request(prefix, handler)
        running = tasks.create_task(endpoint.run())
        async with asyncio.timeout(PATIENCE_S):
            await endpoint.pool.anyone_connected.wait()
        yield endpoint
        running.cancel()
        raise Stopped


class Collector:
    """A handler that settles messages only when the test calls `settle`.

    Attributes:
        got: what came, in order.
    """

    def __init__(self) -> None:
        self.got: list[Arrival] = []
        self._more = asyncio.Event()

    def __call__(self, arrival: Arrival) -> None:
        self.got.append(arrival)
        self._more.set()

    async def until(self, count: int) -> None:
        """Wait for so many messages."""
        async with asyncio.timeout(PATIENCE_S):
            while len(self.got) < count:
                self._more.clear()
                await self._more.wait()

    def settle(self) -> None:
        """Settle all messages that have come."""
        for arrival in self.got:
            arrival.settle()


def lone_gate(policy: Policy = ALL_OWN_SITES, guests=None, block=lambda block: None) -> Gate:
    """A gate without an endpoint, whose clock stands still."""
    return Gate(
        block,
        lambda: 0.0,
        Counter(),
        lambda uid: False,
        policy=policy,
        exclusions=Exclusions(),
        guests=guests or Guests(),
        in_network=False,
    )
