"""A hosted registry as clients meet it: real HTTP on loopback, with a real Valkey or with scripted answers."""

import asyncio
import hashlib
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

from aiohttp import web
from redis.asyncio import Redis

from relay.limits.address_rates import AddressRates
from relay.registry.access import RegistryAccess
from relay.registry.api import add_registry_routes
from relay.registry.store import RegistryStore
from relay.signin.admission import Admission, AdmissionRule
from relay.signin.invitations import Invitations
from relay.signin.membership import AdmissionControl
from rmb_peer.endpoint.sealing.own_prekeys import OwnPrekeys
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.signatures import KeyType, Signer, make_signer
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import SignedTwin, sign_twin
from rmb_peer.registry.base import Registry


def signer(name: str, key_type: KeyType = "sr25519") -> Signer:
    """The key of a test twin, the same for the same name."""
    return make_signer(hashlib.sha256(name.encode()).digest(), key_type)


def record(name: str, twin_id: int, version: int = 1, relays: tuple[str, ...] = ("relay.test",)) -> SignedTwin:
    """A signed record."""
    key = signer(name)
    return sign_twin(Twin(twin_id, key.account, frozenset(relays), None, version), key)


def prekey(key: Signer, from_s: int) -> bytes:
    """A signed prekey of twin 1."""
    own = OwnPrekeys(Address(1), key, 1, os.urandom)
    own.renew(from_s)
    return own.signed


@asynccontextmanager
async def serve(app: web.Application, port: int = 0) -> AsyncIterator[str]:
    """Serve an application on loopback; yields `http://127.0.0.1:<port>`."""
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", port).start()
        yield f"http://127.0.0.1:{runner.addresses[0][1]}"
    finally:
        await runner.cleanup()


@asynccontextmanager
async def hosted(
    redis: Redis,
    *,
    port: int = 0,
    claims_per_minute: float = 10_000,
    closed: bool = False,
    network: Any = None,
    **limits: Any,
) -> AsyncIterator[str]:
    """A relay's registry over `redis`; `limits` go to its store. A `closed` one has no members."""
    app = web.Application()
    names: set[str] = set()
    store = RegistryStore(redis, **limits)
    rule = AdmissionRule(Admission("ticket" if closed else "open"), gives_ids=True)
    members = AdmissionControl(rule, Invitations(redis, time.time), redis)
    access = RegistryAccess(members, store, names, () if closed else None, time.time)
    claims = AddressRates(claims_per_minute)
    add_registry_routes(
        app, store, audience_names=names, claim_limit=claims, admission=rule, access=access, network=network
    )
    async with serve(app, port) as url:
        names.add(url.removeprefix("http://"))
        yield url


class ScriptedHost:
    """A host whose answers the test writes: path and method to status and JSON, or to a coroutine that answers."""

    def __init__(self) -> None:
        self.answers: dict[str, tuple[int, Any] | Callable[[web.Request], Awaitable[web.StreamResponse]]] = {}
        self.asked: list[str] = []

    async def handle(self, request: web.Request) -> web.StreamResponse:
        what = f"{request.method} {request.path.removeprefix('/registry/v1')}"
        self.asked.append(what)
        answer = self.answers.get(what, (404, {"error": "no such twin", "absent": True}))
        if isinstance(answer, tuple):
            return web.json_response(answer[1], status=answer[0])
        return await answer(request)


@asynccontextmanager
async def scripted_host() -> AsyncIterator[tuple[ScriptedHost, str]]:
    """A scripted host and its URL."""
    host = ScriptedHost()
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", host.handle)
    async with serve(app) as url:
        yield host, url


class Listener:
    """Collects what a registry tells about changes, in a task of its own."""

    def __init__(self, registry: Registry) -> None:
        self.heard: list[Twin] = []
        self._task = asyncio.create_task(self._listen(registry))

    async def _listen(self, registry: Registry) -> None:
        async for twin in registry.watch():
            self.heard.append(twin)

    async def stop(self) -> None:
        """Stop collecting."""
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)
