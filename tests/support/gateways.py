"""Gateways in this process: real parts, a store in memory or in a real Valkey, a registry in memory."""

import asyncio
import base64
import json
import os
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

from rmb_peer.endpoint.endpoint import Endpoint, Relays
from rmb_peer.endpoint.sender import LocalTwin
from rmb_peer.endpoint.workers.pool import Workers
from rmb_peer.gateway.access import Access
from rmb_peer.gateway.deadlines import Deadlines
from rmb_peer.gateway.inbound import Inbound
from rmb_peer.gateway.known_commands import KnownCommands
from rmb_peer.gateway.outbound import Outbound
from rmb_peer.gateway.outbox_writer import OutboxWriter
from rmb_peer.gateway.pending import PendingRequests
from rmb_peer.protocol.envelope import MESSAGE_BYTES_MAX, Envelope, seal_and_sign
from rmb_peer.protocol.groups import Groups
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.signatures import KeyType
from rmb_peer.protocol.twin import Twin
from rmb_peer.queues import keys
from rmb_peer.queues.base import JournalLimits, LocalQueues
from rmb_peer.queues.journal import Journal
from rmb_peer.registry.base import Registry
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.group_members import GroupMembers
from rmb_peer.registry.live_groups import LiveGroups
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.tasks import Stopped, until_stopped
from rmb_peer.transport.relay_pool import RelayPool
from tests.support.memory_queues import MemoryQueues
from tests.support.waiting import PATIENCE_S, until


def new_identity(key_type: KeyType = "ed25519") -> Identity:
    """An identity with a random secret."""
    return Identity.from_secret("0x" + os.urandom(32).hex(), key_type, os.urandom)


@dataclass
class Node:
    """A running gateway and its store."""

    twin: Twin
    identity: Identity
    queues: Any
    endpoint: Endpoint
    outbound: Outbound
    inbound: Inbound
    writer: OutboxWriter
    cache: CachedRegistry
    journal: Journal

    @property
    def pool(self) -> RelayPool:
        return self.endpoint.pool

    @property
    def memory(self) -> MemoryQueues:
        assert isinstance(self.queues, MemoryQueues)
        return self.queues

    def request(self, *destinations: int | str, ret: str = "my-ret", **changes: Any) -> None:
        """Push a request as a client would; `changes` replace or (with `...`) remove fields."""
        self.memory.push(keys.LOCAL_REQUESTS, request_json(*destinations, ret=ret, **changes))

    def respond(self, request: dict[str, Any], payload: bytes = b'"ok"', **changes: Any) -> None:
        """Push the answer to a popped request as a service would."""
        self.memory.push(keys.LOCAL_REPLIES, response_json(request, payload, **changes))

    async def popped(self, list_name: str) -> dict[str, Any]:
        """The oldest entry of a list, waiting for it."""
        async with asyncio.timeout(PATIENCE_S):
            while (raw := self.memory.pop_oldest(list_name)) is None:
                await asyncio.sleep(0.002)  # polls what another task fills
        value = json.loads(raw)
        assert isinstance(value, dict)
        return value

    until = staticmethod(until)

    async def until_idle(self) -> None:
        """Wait until what was pushed has been taken, and nothing is under way in this gateway."""
        lists = self.memory.lists
        await self.until(lambda: not lists.get(keys.LOCAL_REQUESTS) and not lists.get(keys.LOCAL_REPLIES))
        await self.until(lambda: self.endpoint.idle and not self.outbound.in_flight)
        await self.writer.flush()

    def signed(self, envelope: Envelope, receiver: Twin) -> Envelope:
        """An envelope in this gateway's name, for tests that act as its sender."""
        envelope.source.twin = self.twin.id
        envelope.destination.twin = receiver.id
        seal_and_sign(envelope, self.identity.signer, self.identity.encryption, receiver.public_key, int(time.time()))
        return envelope


def request_json(*destinations: int | str, ret: str = "my-ret", **changes: Any) -> bytes:
    """What a client pushes (spec rmb 5.2)."""
    return _json(
        {
            "ver": 1,
            "ref": "my-ref",
            "cmd": "test.echo",
            "exp": 60,
            "dat": base64.b64encode(b"hello").decode(),
            "tag": None,
            "dst": list(destinations),
            "ret": ret,
            "shm": "application/json",
            "now": int(time.time()),
        },
        changes,
    )


def response_json(request: dict[str, Any], payload: bytes = b'"ok"', **changes: Any) -> bytes:
    """What a service pushes (spec rmb 5.4)."""
    return _json(
        {
            "ver": 1,
            "ref": request["ref"],
            "dat": base64.b64encode(payload).decode(),
            "dst": request["src"],
            "shm": "application/json",
            "now": int(time.time()),
            "err": None,
        },
        changes,
    )


def _json(fields: dict[str, Any], changes: dict[str, Any]) -> bytes:
    fields |= changes
    return json.dumps({name: value for name, value in fields.items() if value is not ...}).encode()


@asynccontextmanager
async def running_node(
    registry: Registry,
    relay_urls: Sequence[str],
    *,
    relay_names: Sequence[str] = ("localhost",),
    identity: Identity | None = None,
    queues: LocalQueues | None = None,
    message_bytes_max: int = MESSAGE_BYTES_MAX,
    wait_connected: bool = True,
    workers: Workers | None = None,
    access: Access | None = None,
    known_commands_only: bool = False,
    sealed_only: bool = False,
    groups: Sequence[str] = (),
    **formats: int,
) -> AsyncIterator[Node]:
    """A gateway that registers itself and runs until the block ends."""
    identity = identity or new_identity()
    queues = queues or MemoryQueues(now=time.monotonic, random_bytes=os.urandom)
    twin = await registry.put(identity.signer, frozenset(relay_names), identity.public_key)
    cache = CachedRegistry(registry, absent_s=0.05, refresh_s=0.0)
    uid_key = await queues.uid_key()
    writer, remembered = OutboxWriter(queues), PendingRequests(queues)
    journal = Journal(JournalLimits(10**6, 3600))
    who, relays = (
        LocalTwin(twin.id, identity, sealed_only=sealed_only, **formats),
        Relays(relay_urls, message_bytes_max=message_bytes_max),
    )
    async with until_stopped() as tasks:
        names = SiteNames(cache, {})
        endpoint = Endpoint(who, relays, cache, tasks, crypto=workers, journal=journal, names=names)
        members = GroupMembers(lambda: Groups(groups), LiveGroups(), names)
        outbound = Outbound(endpoint, queues, remembered, writer, uid_key, journal, names, tasks, groups=members)
        known = KnownCommands(queues, (access or Access()).names) if known_commands_only else None
        inbound = Inbound(endpoint, queues, remembered, writer, tasks, journal, known, names=names)
        if access is not None:
            endpoint.gate.enforce(access.policy(twin.id))
        deadlines = Deadlines(queues, time.time, journal)
        for part in (outbound, inbound, endpoint, writer, deadlines):
            tasks.create_task(part.run())
        if wait_connected:
            async with asyncio.timeout(PATIENCE_S):
                await endpoint.pool.anyone_connected.wait()
        yield Node(twin, identity, queues, endpoint, outbound, inbound, writer, cache, journal)
        raise Stopped  # like a real gateway, it does not wait for lookups


@asynccontextmanager
async def two_nodes(relay_url: str, *key_types: KeyType, **formats: int) -> AsyncIterator[tuple[Node, Node]]:
    """Two gateways with one registry and one relay."""
    registry = MemoryRegistry()
    first, second = key_types or ("ed25519", "ed25519")
    async with (
        running_node(registry, [relay_url], identity=new_identity(first), **formats) as a,
        running_node(registry, [relay_url], identity=new_identity(second), **formats) as b,
    ):
        yield a, b
