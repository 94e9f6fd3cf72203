"""Gateways in this process: the real message path and access rules, on a real Valkey, with any registry."""

import asyncio
import base64
import json
import os
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.endpoint.policy import NOBODY
from rmb_peer.endpoint.relays import Relays
from rmb_peer.endpoint.workers.pool import Workers
from rmb_peer.gateway.access_control.known_commands import KnownCommands
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.gateway.configuration.name_refresher import site_names
from rmb_peer.gateway.features.feature import launch_features
from rmb_peer.gateway.identity.local_twin import local_twin
from rmb_peer.gateway.message_path import MessagePath
from rmb_peer.gateway.receiving.inbound import Inbound
from rmb_peer.gateway.sending.outbound import Outbound
from rmb_peer.gateway.sending.outbox_writer import OutboxWriter
from rmb_peer.gateway.site_store import SiteStore
from rmb_peer.protocol.envelope import seal_and_sign
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.signatures import KeyType
from rmb_peer.protocol.twin import Twin
from rmb_peer.queues import keys
from rmb_peer.queues.base import JournalLimits, TakenItem
from rmb_peer.queues.database.instance_guard import InstanceGuard
from rmb_peer.queues.database.redis_queues import RedisQueues
from rmb_peer.queues.lists.quotas import WaitingLimits
from rmb_peer.queues.records.journal import Journal
from rmb_peer.registry.base import Registry
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.runtime.concurrency.tasks import Stopped, until_stopped
from rmb_peer.runtime.configuration.reloads import Reloads
from rmb_peer.store.library import open_redis
from rmb_peer.transport.relay_pool import RelayPool
from tests.support.databases import Database, new_database
from tests.support.gateway_parts import new_rules
from tests.support.queue_parts import new_queues
from tests.support.waiting import PATIENCE_S, until


def new_identity(key_type: KeyType = "ed25519") -> Identity:
    """An identity with a random secret."""
    return Identity.from_secret("0x" + os.urandom(32).hex(), key_type, os.urandom)


@dataclass
class Pause:
    """Holds up the calls of one method, until the test sets `over`."""

    reached: asyncio.Event = field(default_factory=asyncio.Event)
    over: asyncio.Event = field(default_factory=asyncio.Event)


@dataclass
class Node:
    """A running gateway and its store."""

    twin: Twin
    identity: Identity
    database: Database
    queues: RedisQueues
    endpoint: Endpoint
    outbound: Outbound
    inbound: Inbound
    writer: OutboxWriter
    cache: CachedRegistry
    journal: Journal

    @property
    def pool(self) -> RelayPool:
        return self.endpoint.pool

    def request(self, *destinations: int | str, ret: str = "my-ret", **changes: Any) -> None:
        """Push a request as a client would; `changes` replace or (with `...`) remove fields."""
        self.database.push(keys.LOCAL_REQUESTS, request_json(*destinations, ret=ret, **changes))

    def respond(self, request: dict[str, Any], payload: bytes = b'"ok"', **changes: Any) -> None:
        """Push the answer to a popped request as a service would."""
        self.database.push(keys.LOCAL_REPLIES, response_json(request, payload, **changes))

    async def popped(self, list_name: str) -> dict[str, Any]:
        """The oldest entry of a list, waiting for it."""
        value = json.loads(await until(lambda: self.database.pop_oldest(list_name)))
        assert isinstance(value, dict)
        return value

    until = staticmethod(until)

    async def until_idle(self) -> None:
        """Wait until what was pushed has been taken, and nothing is under way in this gateway."""
        await self.until(lambda: not self.database.has_input_after(self.outbound.last_handled))
        await self.until(lambda: self.endpoint.idle and not self.outbound.in_flight)
        await self.writer.flush()

    def pause_before(self, method: str) -> Pause:
        """Make a method of `queues` wait before it writes a batch, as if Redis were slow."""
        pause = Pause()
        write = getattr(self.queues, method)

        async def paused(batch: Sequence[Any]) -> Any:
            if batch:
                pause.reached.set()
                await pause.over.wait()
            return await write(batch)

        setattr(self.queues, method, paused)
        return pause

    async def put_in_outbox(self, *requests: TakenItem) -> None:
        """Store entries that the gateway does not find by itself. The test passes them to `outbound.handle`."""
        await until(lambda: self.queues._taker._is_quiet)
        for request in requests:
            self.database.redis.xadd(keys.OUTBOX, {"q": request.raw}, request.entry)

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
async def _site_store(config: GatewayConfig) -> AsyncIterator[SiteStore]:
    """Like `open_store`, but without the search for other gateways: a test may run two on one database."""
    redis = open_redis(config.redis)
    queues = new_queues(redis, random_bytes=os.urandom, waiting_limits=WaitingLimits(config.waiting_bytes_max))
    try:
        yield SiteStore(config.redis, queues, InstanceGuard(redis, "node"), None)
    finally:
        await queues.close()


@asynccontextmanager
async def running_node(
    registry: Registry,
    relay_urls: Sequence[str],
    *,
    relay_names: Sequence[str] = ("localhost",),
    identity: Identity | None = None,
    database: Database | None = None,
    wait_connected: bool = True,
    workers: Workers | None = None,
    **settings: Any,
) -> AsyncIterator[Node]:
    """A gateway that registers itself and runs until the block ends. `settings` are those of `GatewayConfig`."""
    identity = identity or new_identity()
    database = database or new_database()
    config = GatewayConfig(redis=database.url, **settings)
    twin = await registry.put(identity.signer, frozenset(relay_names), identity.public_key)
    cache = CachedRegistry(registry, absent_s=0.05, refresh_s=0.0)
    names = site_names(config, cache)
    rules = new_rules(Reloads(config), lambda: names)
    journal = Journal(JournalLimits(10**6, 3600))
    who = local_twin(config, identity, twin)
    relays = Relays(relay_urls, message_bytes_max=config.message_bytes_max)
    async with _site_store(config) as store, until_stopped() as tasks:
        queues = store.queues
        endpoint = Endpoint(who, relays, cache, tasks, crypto=workers, journal=journal, names=names, policy=NOBODY)
        rules.enforce_at(endpoint.gate, twin.id)
        path = MessagePath(
            config,
            endpoint,
            store,
            tasks,
            registry=cache,
            names=names,
            journal=journal,
            uid_key=await queues.uid_key(),
            is_entry_down=rules.tunnels.is_down,
            files=None,
            known=KnownCommands(queues, rules.access.names) if config.known_commands_only else None,
            groups=rules.destinations(names),
        )
        rules.restrict(endpoint.gate)
        await launch_features(path.features, tasks, asyncio.Event())
        tasks.create_task(rules.refresher.run(names, on_current=partial(rules.restrict, endpoint.gate)))
        if wait_connected:
            async with asyncio.timeout(PATIENCE_S):
                await endpoint.pool.anyone_connected.wait()
        yield Node(twin, identity, database, queues, endpoint, path.outbound, path.inbound, path.writer, cache, journal)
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
