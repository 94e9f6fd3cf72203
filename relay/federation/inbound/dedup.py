"""Detects repeated HTTP POSTs from other relays, so that their envelopes are stored only once.

Each post has an expiring Redis key that all processes of the relay share. The key is derived from the sending relay and
the body. It omits the signature, because a relay that missed the response signs the same envelope again with a later
time.

A repeat of a stored post gets the same HTTP response as the original. A rejected signature cannot be reused, since that
may be a replay by a third party.

A post is marked as in progress before it is handled. If the process then dies, the mark stays until it expires. After
that, a repeat of the post counts as new. Its envelope may thus be stored twice; gateways drop the duplicate.
"""

import asyncio
import hashlib
import logging
import secrets
from dataclasses import dataclass
from enum import Enum
from typing import Any

from relay.store.client import STORE_ERRORS, Store
from relay.store.keys import posted_key
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.lua_folder import LuaFolder

BEGUN_MS = 60_000
"""How long a post from another relay stays marked as in progress in Redis.

Longer than handling it can take: 10 s for the registry and 20 s for Redis.
"""

STORED_MS = 300_000
"""Milliseconds for which an HTTP POST from another relay is remembered as stored, so that repeats are detected.

This is ten times the sender's maximum backoff; gateways detect later duplicates. Each post takes a Redis key of about
130 bytes. A remote relay that posts at its rate limit causes 150,000 keys, or 20 MB.
"""

REFUSED_MS = 130_000
"""Milliseconds for which the signature of a rejected HTTP POST from another relay is remembered, to block replays.

This is longer than the two minutes for which a signature is valid.
"""

CALLS_MAX = 16
"""Maximum number of concurrent Redis commands for deduplicating HTTP POSTs.

This bounds the number of Redis connections that deduplication uses.
"""

_NEW = b""
_BEGUN = b"b"
_STORED = b"s"
_REFUSED = b"r"

_BEGIN = LuaFolder("relay/federation/inbound")("begin.lua")

_LOG = get_logger("relay.federation")


class DeduplicationFailed(Exception):
    """An HTTP POST from another relay cannot be checked for being a duplicate, because Redis is unavailable."""


class Seen(Enum):
    """What is known about an HTTP POST from another relay: it is new, being handled, already stored, or already
    rejected.
    """

    NEW = _NEW
    BEGUN = _BEGUN
    """State of an HTTP POST from another relay: an earlier copy is still being handled by a process of this relay."""
    STORED = _STORED
    REFUSED = _REFUSED
    """State of an HTTP POST from another relay: an earlier copy with the same signature was rejected."""


@dataclass(frozen=True, slots=True)
class Post:
    """The values by which a repeated HTTP POST from another relay is recognised.

    Attributes:
        key: the Redis key for its state, derived from the sending relay and the body.
        signature: the sending relay's signature in hex, empty if unsigned.
    """

    key: str
    signature: str


def post_of(caller: str, body: bytes, signature: bytes) -> Post:
    """Return the Redis key and the signature by which repeats of an HTTP POST from another relay are recognised.

    Args:
        caller: the sending relay; requests of different relays are never duplicates of each other.
        body: the body as received.
        signature: the relay's signature, empty if unsigned.
    """
    digest = hashlib.blake2b(body, digest_size=16, key=hashlib.blake2b(caller.encode(), digest_size=32).digest())
    return Post(posted_key(digest.hexdigest()), signature.hex())


class PostDeduplicator:
    """Detects repeated HTTP POSTs from other relays, by keeping in Redis whether each is in progress, stored or
    rejected.
    """

    def __init__(self, store: Store, stored_ms: int = STORED_MS, refused_ms: int = REFUSED_MS) -> None:
        self._store: Any = store  # the standalone and cluster clients have incompatible type hints
        self._stored_ms = stored_ms
        self._refused_ms = refused_ms
        self._script = self._store.register_script(_BEGIN)
        self._calls = asyncio.Semaphore(CALLS_MAX)

    async def begin(self, post: Post) -> Seen:
        """Check whether another relay's HTTP POST is a duplicate, and return what Redis already knew about it.

        If the result is `NEW`, the post is now marked as in progress. The caller must then report the outcome with
        `stored`, `refused` or `failed`.

        Raises:
            DeduplicationFailed: Redis is unavailable.
        """
        attempt = secrets.token_hex(8)  # keeps the script idempotent when the Redis client retries it
        try:
            async with self._calls:
                found: Any = await self._script(keys=[post.key], args=[post.signature, BEGUN_MS, attempt])
        except STORE_ERRORS as error:
            raise DeduplicationFailed(str(error)) from error
        return Seen(found)

    async def stored(self, post: Post) -> None:
        """Record in Redis that the envelope in another relay's HTTP POST was stored, so that a repeat is not stored
        again.
        """
        await self._set(post, _STORED, self._stored_ms)

    async def refused(self, post: Post) -> None:
        """Record in Redis that another relay's HTTP POST was rejected, so that its signature cannot be replayed.

        An unsigned request has nothing to replay, so its deduplication key is deleted instead.
        """
        if post.signature:
            await self._set(post, _REFUSED + post.signature.encode(), self._refused_ms)
        else:
            await self.failed(post)

    async def failed(self, post: Post) -> None:
        """Forget another relay's HTTP POST after a temporary failure, so that a retry does not count as a duplicate."""
        await self._set(post, None, 0)

    async def _set(self, post: Post, value: bytes | None, ms: int) -> None:
        """Store `value` for `ms` milliseconds in the Redis key that tracks another relay's HTTP POST.

        If `value` is `None`, delete the key. Redis errors are only logged.
        """
        try:
            async with self._calls:
                if value is None:
                    await self._store.delete(post.key)
                else:
                    await self._store.set(post.key, value, px=ms)
        except STORE_ERRORS as error:
            event(_LOG, logging.WARNING, "cannot update the deduplication key of a post", reason=str(error))
