"""A cache of twin records in Redis, so that a process can start during a registry outage.

It holds only copies of the registry's records, so losing it is harmless, and it is written in the background.
"""

import asyncio
import json
import logging
import time
from collections.abc import Awaitable, Callable
from typing import Any
from urllib.parse import urlsplit

from redis.exceptions import RedisError

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.names import normalize_relay
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import keys_to_json, with_keys_of_json
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.lru import Lru
from rmb_peer.runtime.network.relay_trust import current_trust

WRITE_AGAIN_S = 3600.0
"""Seconds after which an unchanged twin record is written to Redis again, so that its key does not expire in use."""

NOTED_MAX = 10_000
"""Maximum number of twins whose last write to Redis is remembered, in order to skip redundant writes.

It equals the size of the in-memory twin cache.
"""

STORE_S_MAX = 1.0
"""Timeout for reading a cached record from Redis, and for finishing pending writes on close.

It is short, because the caller has already waited for the registry.
"""

_LOG = get_logger("registry")


Call = Callable[..., Awaitable[Any]]
"""A function that sends one Redis command, such as `execute_command` of redis-py."""


class PersistentTwinCache:
    """A persistent cache of one registry's records, with one expiring Redis string per twin."""

    def __init__(
        self,
        call: Call,
        key: Callable[[int], str],
        registry: str,
        *,
        keep_s: float,
        failures: tuple[type[Exception], ...] = (RedisError, OSError),
        wall_clock: Callable[[], float] = time.time,
    ) -> None:
        """Create the cache; records are read on demand.

        Args:
            call: sends one Redis command.
            key: returns the Redis key for a twin id.
            registry: the registry's name; records from another registry are ignored.
            keep_s: how long a record may be used after the registry last returned it.
            failures: the exceptions that `call` raises when Redis fails.
            wall_clock: returns Unix seconds.
        """
        self._call = call
        self._key = key
        self._registry = registry
        self._keep_s = keep_s
        self._failures: tuple[type[Exception], ...] = (*failures, TimeoutError)
        self._wall_clock = wall_clock
        self._written: Lru[int, tuple[Twin, float]] = Lru(NOTED_MAX)
        self._unwritten: dict[int, tuple[bytes, bool]] = {}
        """The records that Redis has not confirmed, each with whether it may only replace a stored one."""
        self._writing: asyncio.Task[None] | None = None

    def note(self, twin: Twin, scope: str = "") -> None:
        """Schedule a background write of a record that the registry has just returned. Never blocks.

        Only a `read` with the same `scope` returns it.
        """
        now_s = self._wall_clock()
        written = self._written.get(twin.id)
        if written is not None and written[0] == twin and 0 <= now_s - written[1] < WRITE_AGAIN_S:
            return
        self._written.put(twin.id, (twin, now_s))
        self._schedule(twin.id, encode_twin(twin, scope + self._registry, now_s))

    def replace(self, twin: Twin, scope: str = "") -> None:
        """Like `note`, but only if a record of this twin is stored."""
        self._written.drop(twin.id)
        self._schedule(twin.id, encode_twin(twin, scope + self._registry, self._wall_clock()), if_stored=True)

    def drop(self, twin_id: int) -> None:
        """Schedule a write that erases a twin's record."""
        self._written.drop(twin_id)
        self._schedule(twin_id, b"", if_stored=True)

    def _schedule(self, twin_id: int, record: bytes, *, if_stored: bool = False) -> None:
        self._unwritten[twin_id] = record, if_stored
        self._start_writing()

    def _start_writing(self) -> None:
        if self._unwritten and self._writing is None:
            self._writing = asyncio.create_task(self._write(), name="keep twins")

    async def read(self, twin_id: int, scope: str = "") -> tuple[Twin, float] | None:
        """Return a twin's persisted record and its age in seconds; `None` if missing, too old or unreadable."""
        try:
            async with asyncio.timeout(STORE_S_MAX):
                raw = await self._call("GET", self._key(twin_id))
        except self._failures as error:
            event(_LOG, logging.DEBUG, "cannot read a cached twin record from Redis", twin=twin_id, reason=str(error))
            return None
        if twin_id in self._unwritten:
            raw, _ = self._unwritten[twin_id]
        twin = decode_twin(raw, scope + self._registry)
        if raw is None or twin is None or twin.id != twin_id:
            return None
        age_s = max(0.0, self._wall_clock() - float(json.loads(raw).get("at_s", 0)))
        return (twin, age_s) if age_s < self._keep_s else None

    async def close(self) -> None:
        """Wait up to `STORE_S_MAX` for pending writes, then cancel them. Idempotent."""
        self._start_writing()
        if self._writing is not None:
            await asyncio.wait({self._writing}, timeout=STORE_S_MAX)
            if self._writing is not None:
                await end_tasks([self._writing])

    async def _write(self) -> None:
        try:
            while self._unwritten:
                twin_id, (record, if_stored) = next(iter(self._unwritten.items()))
                condition = ("XX",) if if_stored else ()
                await self._call("SET", self._key(twin_id), record, "EX", int(self._keep_s), *condition)
                if self._unwritten[twin_id] == (record, if_stored):
                    del self._unwritten[twin_id]
        except self._failures as error:
            event(_LOG, logging.DEBUG, "cannot cache twin records in Redis", reason=str(error))
            while len(self._unwritten) > NOTED_MAX:  # the others are repeated with the next write
                self._unwritten.popitem()
            self._written.clear()  # rewritten when the registry next returns them
        finally:
            self._writing = None


def encode_twin(twin: Twin, registry: str, at_s: float | None = None) -> bytes:
    """Serialise a twin record to JSON for the persistent cache.

    Args:
        twin: the record.
        registry: the name of the registry that it came from.
        at_s: when the registry returned it, in Unix seconds.
    """
    public_key = twin.public_key and twin.public_key.hex()
    fields: dict[str, Any] = {
        "registry": registry,
        "id": twin.id,
        "account": twin.account.hex(),
        "relays": sorted(twin.relays),
        "public_key": public_key,
        "version": twin.version,
        **keys_to_json(twin),
    }
    if tls_pins := _tls_pins(registry):
        fields["tls_pins"] = tls_pins
    if twin.signed:
        fields["signed"] = twin.signed
    if at_s is not None:
        fields["at_s"] = int(at_s)
    return json.dumps(fields).encode()


def _tls_pins(registry: str | None) -> list[str]:
    """Return the TLS keys that are pinned for a registry's URL. They still identify it at another address."""
    if registry is None or not registry.startswith("https://"):
        return []
    return current_trust().pins_of(urlsplit(registry).netloc.lower())


def _chain_nodes(registry: object) -> list[str]:
    """Return the tfchain nodes in a registry's name. Each still identifies the chain in another list of nodes."""
    return [url for url in str(registry).split() if url.startswith(("ws://", "wss://"))]


def decode_twin(raw: bytes | None, registry: str | None) -> Twin | None:
    """Parse the output of `encode_twin`; return `None` if it is missing, invalid or not from `registry`, if given."""
    if raw is None:
        return None
    try:
        fields: Any = json.loads(raw)
        if registry not in (None, fields["registry"]) and {*_tls_pins(registry), *_chain_nodes(registry)}.isdisjoint(
            [*fields.get("tls_pins", ()), *_chain_nodes(fields["registry"])]
        ):
            return None
        public_key = fields["public_key"]
        twin = Twin(
            int(fields["id"]),
            bytes.fromhex(fields["account"]),
            frozenset(normalize_relay(str(name)) for name in fields["relays"]),
            None if public_key is None else bytes.fromhex(public_key),
            int(fields["version"]),
            signed=str(fields.get("signed", "")),
        )
        return with_keys_of_json(twin, fields)
    except (ValueError, KeyError, TypeError, BadRequest):
        return None  # written by another version: treat as missing
