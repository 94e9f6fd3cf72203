"""The requests that this relay has sent to each partner. A partner's relay may report one error about each."""

import asyncio
import hashlib
import time
from contextlib import suppress
from typing import Any

from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from rmb_peer.protocol.lifetime import ERROR_LIFETIME_S
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.registry.errors import RegistryUnavailable

KEPT_MAX = 20_000
"""Maximum number of requests that are remembered for one partner (about 2 MB). Those that expire first go first."""

WRITE_S = 0.2
"""Seconds for which requests are collected in memory, so that sending one costs no Redis command."""

READS_MAX = 4


class SentRequests:
    """Remembers each request's caller and uid in Redis, until shortly after the request has expired."""

    def __init__(self, store: Store) -> None:
        self._redis: Any = store
        self._unwritten: dict[bytes, dict[bytes, int]] = {}
        self._writing = asyncio.Lock()
        self._noted = asyncio.Event()
        self._reads = asyncio.Semaphore(READS_MAX)

    def note(self, partner: bytes, request: Envelope) -> None:
        """Remember a request that is about to be sent."""
        if len(noted := self._unwritten.setdefault(partner, {})) < KEPT_MAX:
            until_s = request.timestamp + request.expiration + ERROR_LIFETIME_S
            noted[_digest(request.source.twin, request.uid)] = until_s
            self._noted.set()

    async def take(self, partner: bytes, error: Envelope, *, others: bool) -> bool:
        """Forget the request that an error is about. Return whether it went to this partner, as far as Redis can tell.

        `others` says whether the relay has other processes, which may not have written the request yet.
        """
        digest = _digest(error.destination.twin, error.uid)
        if self._unwritten.get(partner, {}).pop(digest, None) is not None:
            return True
        async with self._writing:
            pass
        if (was_stored := await self._remove(partner, digest)) or not others:
            return was_stored
        await asyncio.sleep(2 * WRITE_S)
        return await self._remove(partner, digest)

    async def _remove(self, partner: bytes, digest: bytes) -> bool:
        with suppress(RegistryUnavailable):
            async with self._reads:
                return bool(await answer_of(self._redis.zrem(keys.partner_requests_key(partner), digest)))
        return False

    async def run(self) -> None:
        """Write the requests to Redis, until cancelled."""
        while True:
            await self._noted.wait()
            await asyncio.sleep(WRITE_S)
            self._noted.clear()
            unwritten, self._unwritten = self._unwritten, {}
            pipe = self._redis.pipeline(transaction=False)
            for partner, noted in unwritten.items():
                if not noted:  # `take` has removed them all
                    continue
                key = keys.partner_requests_key(partner)
                pipe.zadd(key, noted, gt=True)
                pipe.zremrangebyscore(key, "-inf", int(time.time()))
                pipe.zremrangebyrank(key, 0, -1 - KEPT_MAX)
                pipe.expire(key, keys.PARTNER_REQUESTS_S)
            with suppress(RegistryUnavailable):  # the outage is logged elsewhere; the callers then get timeouts
                async with self._writing:
                    await answer_of(pipe.execute())


def _digest(caller: int, uid: str) -> bytes:
    return hashlib.blake2b(f"{caller}:{uid}".encode(errors="surrogatepass"), digest_size=16).digest()
