"""Compatibility wrappers for removed functions; `runtime/former_names.txt` redirects their old import paths here.

Each keeps its original behaviour, implemented on top of its replacement.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import fields
from typing import Any

import orjson
from redis.asyncio import Redis

from rmb_peer import __version__
from rmb_peer.bao.core.range_spec import Request
from rmb_peer.bao.core.selection import ChunkRanges
from rmb_peer.durable.backlog import Call
from rmb_peer.durable.ending.key_search import Candidates, QueuedKeys
from rmb_peer.endpoint.built_in import VERSION_LIFETIME_S
from rmb_peer.gateway.configuration.config import GatewayConfig, config_of
from rmb_peer.gateway.sending.envelopes import response_message
from rmb_peer.protocol.envelope import Envelope
from rmb_peer.protocol.errors import UnknownBuiltin
from rmb_peer.protocol.names import BUILTIN_PREFIX
from rmb_peer.protocol.twin import Twin
from rmb_peer.queues.codec.messages import OutgoingResponse
from rmb_peer.queues.database.instance_guard import TIMEOUT_S, InstanceGuard
from rmb_peer.registry.persistent_cache import decode_twin
from rmb_peer.runtime.processes import server, signals
from rmb_peer.runtime.processes.hangups import Terminal
from rmb_peer.store.server import ask_server


def merge(base: GatewayConfig, settings: Mapping[str, Any], origin: str) -> GatewayConfig:
    """Return a copy of the configuration `base` with some settings overridden; see `config_of`.

    Args:
        base: supplies all other settings.
        settings: by name, with `-` or `_`; `None` values are ignored.
        origin: the source of the settings, for error messages.

    Raises:
        BadRequest: an unknown name or a value of the wrong type.
    """
    defaults = GatewayConfig()
    chosen = {name: getattr(base, name) for name in (field.name for field in fields(base))}
    chosen = {name: value for name, value in chosen.items() if value != getattr(defaults, name)}
    changes = {name: value for name, value in settings.items() if value is not None}
    return config_of([("", chosen), (origin, changes)])


def is_built_in(command: str) -> bool:
    """Return whether a command is built in, that is, whether its first dot-separated part is `rmb`."""
    return command.startswith(BUILTIN_PREFIX) or command == BUILTIN_PREFIX[:-1]


def answer(request: Envelope) -> Envelope:
    """Build the response to a request for a command that the gateway answers itself (only `rmb.version`).

    Raises:
        UnknownBuiltin: there is no such command.
    """
    if request.request.command != "rmb.version":
        raise UnknownBuiltin(request.request.command)
    response = Envelope(uid=request.uid, expiration=VERSION_LIFETIME_S, schema="application/json")
    response.destination.CopyFrom(request.source)
    response.response.SetInParent()
    response.plain = orjson.dumps(__version__)
    return response


def decode_own_record(raw: bytes | None, registry: str, account: bytes) -> Twin | None:
    """Decode a cached twin record; return `None` unless it belongs to this account and registry."""
    twin = decode_twin(raw, registry)
    return twin if twin is not None and twin.account == account else None


def encode_sequence(specs: Sequence[tuple[int, ChunkRanges]]) -> bytes:
    """Encode a request for chunks from a series of blobs, in the format of iroh-blobs (a file transfer protocol).

    The result omits the leading hash that identifies the series. Each pair in `specs` has a number of consecutive
    blobs, and the chunk ranges to fetch from each of these blobs.
    """
    return Request(b"", tuple(specs)).encoded()[1:]


async def claim(redis: Redis, own_name: str, patience_s: float = TIMEOUT_S) -> None:
    """Wait for earlier gateways to disconnect from the Redis database, for up to `patience_s` seconds.

    `own_name` is this gateway's Redis client name. Wraps `InstanceGuard.wait_until_gone`.
    """
    await InstanceGuard(redis, own_name).wait_until_gone(patience_s)


async def older_rivals(redis: Redis, own_name: str) -> list[dict[str, str]]:
    """Return the Redis connections of other gateways that connected to this database before this one.

    `own_name` is this gateway's Redis client name. Wraps `InstanceGuard.older`.
    """
    return await InstanceGuard(redis, own_name).older()


async def says_cluster(store: Redis) -> bool:
    """Return whether a Redis server is in cluster mode; see `store.server.ask_server`."""
    return (await ask_server(store)).is_cluster


def watch_signals(stop: Callable[[], None], reload: Callable[[], None], terminal: Terminal | None = None) -> None:
    """Install a relay's stop and reload signal handlers in the running event loop; see `runtime.processes.signals`."""
    signals.watch_signals("relay", stop, reload, terminal=terminal)


def run_until_signalled(make: Callable[[], server.Stoppable]) -> None:
    """Call `make` inside a new event loop to create a server, and run that server until SIGINT or SIGTERM; see
    `runtime.processes.server`.
    """
    server.run_until_signalled(make, "gateway")


def response_envelope(response: OutgoingResponse, once: bytes) -> Envelope:
    """Like `response_message`, but return an envelope."""
    return response_message(response, once).to_envelope()


async def search_queues(call: Call, sites: Collection[str], wanted: Collection[bytes]) -> dict[bytes, Candidates]:
    """Return `QueuedKeys.search` for a single search."""
    return await QueuedKeys(call).search(sites, wanted)
