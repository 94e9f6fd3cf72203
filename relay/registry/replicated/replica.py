"""A relay's replica of the replicated registry.

It uses the same Redis keys and Lua scripts as a standalone registry, and applies changes in px log order.
"""

import asyncio
import secrets
import zlib
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from itertools import chain
from typing import Any, NamedTuple

import orjson

from relay.registry.replicated import entries
from relay.registry.store import RegistryStore, StoreScript
from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from rmb_peer.protocol.errors import RmbError
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.urls import SHARED_FEED_PREFIX
from rmb_peer.store.lua_folder import LuaFolder

OUTCOME_S = 60
"""Time for which Redis keeps the result of applying a log entry, so that the submitting process can read it."""

OUTCOMES_MAX = 100_000
"""Number of most recent log entries whose stored results `abandon` deletes after a rollback of the px log.

Redis keeps each result for only `OUTCOME_S` seconds, so older results are assumed to have expired.
"""

LOADING_S = 3600
PIECE = 500
"""Maximum number of hash fields or sorted-set members handled at once when copying or checkpointing the registry."""

EARLIER = ":earlier"
"""Suffix added to the Redis key names of a standalone registry when the relay switches to a replicated one.

The renamed keys keep the old data until it has been migrated into the px log.
"""

DATA_KEYS = sorted(
    (key for name, key in vars(keys).items() if name.startswith("REGISTRY_") and key != keys.REGISTRY_FEED),
    key=lambda key: key != keys.REGISTRY_ACCOUNTS,
)
"""The Redis keys that hold the registry's replicated data; the hash from accounts to twin ids comes first."""

Commit = Callable[[Sequence[bytes]], Awaitable[None]]
"""A function that commits entries to the log, and applies them to the replica."""

_PIECE_BYTES_MAX = 32 << 20
_lua = LuaFolder("relay/registry/replicated")


class Position(NamedTuple):
    """How far the registry's copy in Redis (the replica) has applied the px log.

    Attributes:
        cluster: the id of the px cluster. Empty if Redis holds no replica, or was restored from a backup, in which keys
            may have been saved at different times.
        number: the number of the last applied entry.
        whole: whether the replica has caught up since it was created. Until then it may hold long-outdated records.
        checksum: a checksum of the last applied entry; empty if it is not known.
    """

    cluster: str
    number: int
    whole: bool
    checksum: str = ""


def checksum_of(number: int, data: bytes) -> str:
    """Return a checksum that distinguishes different log entries with the same number."""
    return f"{number}:{zlib.crc32(data)}"


async def position_of(redis: Any) -> Position:
    """Return how far the copy of the registry in this Redis has applied the replicated log (px)."""
    pipe = redis.pipeline(transaction=False)
    pipe.get(keys.REGISTRY_FEED)
    pipe.hmget(keys.AGREED_POSITION, ["number", "whole", "checksum"])
    feed, (number, whole, stored) = await answer_of(pipe.execute())
    name = (feed or b"").decode()
    if number is None or not name.startswith(SHARED_FEED_PREFIX):
        return Position("", 0, whole=False)
    checksum = stored.decode() if stored and stored.startswith(number + b":") else ""  # it may be stale
    return Position(name.removeprefix(SHARED_FEED_PREFIX), int(number), whole == b"1", checksum)


class RegistryReplica(RegistryStore):
    """Applies entries of the replicated log (px) to the copy of the registry in Redis, for one caller at a time.

    Each write first checks that the last entry applied in Redis is the expected one. If not, it raises
    `RegistryUnavailable`. So no entry is applied twice or skipped, even if a process dies or several px members share
    the Redis.
    """

    data_keys: Sequence[str] = DATA_KEYS
    _STANDALONE = False

    def __init__(self, redis: Store, cluster: str) -> None:
        super().__init__(redis, clock=lambda: self._now_s)
        self._feed = SHARED_FEED_PREFIX + cluster
        self._now_s = 0.0
        self._at = self._next = 0
        self._checksum = ""
        self._begin = self._redis.register_script(_lua("begin.lua"))
        self._piece = self._redis.register_script(_lua("piece.lua"))
        self._install = self._script(_lua("install.lua"))
        self._pass = self._script("")
        self._mark_whole = self._script("redis.call('HSET', KEYS[1], 'whole', 1)")

    def _script(self, source: str) -> StoreScript:
        step = super()._script(_lua("step.lua", source))
        guards = (keys.AGREED_POSITION, keys.REGISTRY_FEED)

        async def run(keys: Sequence[str] = (), args: Sequence[Any] = ()) -> Any:
            result = await step(keys=[*guards, *keys], args=[self._feed, self._at, self._next, self._checksum, *args])
            self._at = self._next
            return result

        return run

    async def begin(self) -> None:
        """Start an empty replica of the registry in Redis.

        Existing registry data is set aside, by appending `EARLIER` to the names of its Redis keys.
        """
        names = [keys.AGREED_POSITION, keys.REGISTRY_FEED, *self._beside(EARLIER)]
        await answer_of(self._begin(keys=names, args=[self._feed]))

    async def abandon(self, number: int) -> None:
        """Discard the replica's progress after a rollback of the replicated log (px).

        `number` is the last log entry that the replica has applied. That number and the saved results of applied
        entries are deleted from Redis. Call `begin` next, to start a new copy of the registry.
        """
        for first in range(number, max(0, number - OUTCOMES_MAX), -PIECE):
            names = [keys.agreed_outcome(self._feed, one) for one in range(first, max(0, first - PIECE), -1)]
            await answer_of(self._redis.unlink(*names))
        await answer_of(self._redis.hdel(keys.AGREED_POSITION, "number"))

    async def mark_whole(self, number: int) -> None:
        """Record in Redis that the replica has caught up with the px log, so that twins may be looked up in it.

        `number` must be the last log entry that the replica has applied.
        """
        self._at = self._next = number
        await answer_of(self._mark_whole(keys=[keys.AGREED_POSITION]))

    async def apply(self, number: int, data: bytes) -> None:
        """Apply the registry change `data`, which is entry `number` of the px log, to the replica in Redis.

        Its result or rejection is stored for `OUTCOME_S`, so that the process that submitted the change can read it.
        """
        self._at, self._next, self._checksum = number - 1, number, checksum_of(number, data)
        try:
            outcome = await self._apply_data(data)
        except RegistryUnavailable:
            raise
        except RmbError as refusal:
            outcome = refusal
        if self._at != number:
            await answer_of(self._pass())
        name = keys.agreed_outcome(self._feed, number)
        await answer_of(self._redis.set(name, entries.write_outcome(outcome), ex=OUTCOME_S))

    async def _apply_data(self, data: bytes) -> object:
        if (entry := entries.decode(data)) is None:
            return None
        if isinstance(entry, entries.Adopt):
            return await self._adopt(entry.twin_id, entry.account, entry.now_s)
        if isinstance(entry, entries.NewPrekey):
            self._now_s = entry.now_s
            await self.store_prekey(entry.twin_id, entry.prekey)
            return None
        self._now_s = entry.now_s
        self._twins_max = entry.twins_max
        if isinstance(entry, entries.Claim):
            return await self.claim(entry.account, may_be_new=entry.may_be_new)
        return await self.store(entry.record, returning=entry.returning)

    async def dump(self, number: int) -> list[bytes]:
        """Return a full dump of the registry in Redis, which must have applied the log up to exactly entry `number`.

        Each item of the dump is one Redis command that rebuilds part of the data, as zlib-compressed JSON.
        """
        checkpoint = []
        for key in self.data_keys:
            async for command, words in self._commands(key):
                piece = orjson.dumps([key, command, [word.decode("latin-1") for word in words]])
                checkpoint.append(zlib.compress(piece, 1))
        self._at = self._next = number
        await answer_of(self._pass())
        return checkpoint

    async def _commands(self, key: str) -> AsyncIterator[tuple[str, list[bytes]]]:
        kind = await answer_of(self._redis.type(key))
        if kind == b"string":
            yield "SET", [await answer_of(self._redis.get(key)) or b""]
        elif kind == b"hash":
            async for fields in pages(self._redis.hscan, key):
                yield "HSET", list(chain.from_iterable(fields))
        elif kind != b"none":
            async for scored in pages(self._redis.zscan, key):
                yield "ZADD", [word for member, score in scored for word in (b"%r" % score, member)]

    async def load(self, at: int, number: int, checkpoint: Sequence[bytes]) -> None:
        """Replace the registry data in Redis with a snapshot.

        Args:
            at: the number of the last px log entry that was applied to the old data.
            number: the number of the px log entry at which the snapshot was made.
            checkpoint: the snapshot, from `dump`.
        """
        suffix = f":loading:{secrets.token_hex(8)}"
        count = keys.AGREED_POSITION + suffix
        for place, piece in enumerate(checkpoint):
            key, command, words = await asyncio.to_thread(_read_piece, piece, self.data_keys)
            await answer_of(self._piece(keys=[count, key + suffix], args=[LOADING_S, place, command, *words]))
        self._at = at
        self._next = number
        self._checksum = ""
        await answer_of(self._install(keys=[count, *self._beside(suffix)], args=[len(checkpoint)]))

    def _beside(self, suffix: str) -> list[str]:
        return [name for key in self.data_keys for name in (key, key + suffix)]

    async def resubmit_directory(self, commit: Commit) -> None:
        """Commit the part of a network's directory that `begin` has set aside and that the log lacks."""

    async def resubmit_names(self, commit: Commit) -> None:
        """Like `resubmit_directory`, for the signed names, after the records."""


class BadCheckpoint(Exception):
    """Error for a snapshot of the replicated registry that is malformed, or has data such as a forged twin record."""


async def pages(scan: Any, key: str) -> AsyncIterator[list[tuple[bytes, Any]]]:
    """Yield the pairs of a hash or sorted set, up to `PIECE` at a time; `scan` is a client's `hscan` or `zscan`."""
    cursor = None
    while cursor != 0:
        cursor, found = await answer_of(scan(key, cursor or 0, count=PIECE))
        pairs = list(dict(found).items())
        for at in range(0, len(pairs), PIECE):
            yield pairs[at : at + PIECE]


def _read_piece(piece: bytes, data_keys: Collection[str] = DATA_KEYS) -> tuple[str, str, list[bytes]]:
    """Decode and validate one chunk of a registry snapshot; return the Redis key, command and arguments that it writes.

    The chunk can come from another operator's px member. It is therefore rejected unless it writes only registry keys
    and correctly signed records.
    """
    try:
        key, command, texts = orjson.loads(zlib.decompressobj().decompress(piece, _PIECE_BYTES_MAX))
        words = [str(text).encode("latin-1") for text in texts]
        if key not in data_keys or command not in ("SET", "HSET", "ZADD"):
            raise BadCheckpoint("it writes something other than the registry")
        for twin_id, stored in zip(words[::2], words[1::2], strict=True) if key == keys.REGISTRY_RECORDS else ():
            record = SignedTwin.from_json(orjson.loads(stored))
            record.verify()
            if record.twin.id != int(twin_id):
                raise BadCheckpoint(f"it has the record of twin {record.twin.id} under another id")
    except (zlib.error, ValueError, TypeError, RmbError) as error:
        raise BadCheckpoint(str(error)) from None
    return key, command, words
