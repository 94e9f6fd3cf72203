"""Looks up publishing bridges (authors): the twins that serve an author key, or the author key of a twin.

An author key is the key with which a bridge signs its data. A twin announces it in a message signed with one of the
twin's own keys. Both keys are saved, and the author key is trusted until that twin key is revoked, or the twin
announces another. A bridge rejects requests for any key but its own, so a rejection makes the subscriber ask again.
"""

import asyncio
import logging
import random
import time
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any

from rmb_peer.bridges.absence import error_text
from rmb_peer.bridges.core.records import AUTHOR_BYTES
from rmb_peer.bridges.errors import NotPublished
from rmb_peer.bridges.identity.author_search import AUTHOR
from rmb_peer.bridges.identity.earlier_keys import add_earlier_key, earlier_keys
from rmb_peer.bridges.restarts import short
from rmb_peer.bridges.state.positions import Positions
from rmb_peer.bridges.transports.transport import BridgeTransport
from rmb_peer.bridges.transports.transport_common import UnknownAccount
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.errors import NoAnswer, OtherError, RmbError
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.concurrency.tasks import Stopped, until_stopped
from rmb_peer.runtime.logs import event, get_logger

RETRY_S_FIRST = 0.5
RETRY_S_MAX = 10.0
REQUEST_TIMEOUT_S = 20.0

CHECK_EVERY_S = 1.0
"""Seconds between checks that a publisher's author key (its key for signing data) is still valid.

The publisher announces the author key with a signature by a key of its twin. If that twin key is revoked, the author
key is no longer used. The check uses the cached registry record.
"""

ASK_AGAIN_S = 15.0
"""Minimum seconds between requests for a twin's author key while it keeps rejecting a subscription."""

_Ask = Callable[[int, str, bytes, float], Awaitable[bytes]]
_LOG = get_logger("bridge")


class Authors:
    """Looks up the author of a subscribed stream or bucket: the bridge that publishes it.

    This class finds the author's public key and the peers that serve the data. It also detects when that key is
    revoked or replaced.
    """

    def __init__(self, carrier: BridgeTransport, positions: Positions) -> None:
        """Set up the lookup of publishing bridges' public keys.

        Requests to other twins go through `carrier`, and the keys found are saved in the store `positions`.
        """
        self._carrier = carrier
        self._positions = positions
        self._rejecting: set[int] = set()
        self._ask_again_s: dict[int, float] = {}
        self._announced: dict[int, bytes] = {}

    def watching(self, ask: _Ask) -> _Ask:
        """Wrap the function that sends the subscriptions' requests, so that `follow` learns of their rejections."""

        async def watched(twin: int, command: str, payload: bytes, timeout_s: float) -> bytes:
            try:
                return await ask(twin, command, payload, timeout_s)
            except RmbError as error:
                if error.code == NotPublished.code:
                    self._rejecting.add(twin)
                raise

        return watched

    async def earlier_keys(self, twin: int) -> tuple[bytes, ...]:
        """Return the author keys that `twin` has had before, the latest first."""
        return await earlier_keys(self._positions, twin)

    async def is_still_valid(self, twin: int, key: bytes) -> bool:
        """Return whether `twin` has announced the author key `key` to this bridge, with a key that is not revoked."""
        signer = await self._stored_signer(twin, key)
        return signer is not None and not await self._carrier.is_revoked(twin, signer)

    async def follow(
        self,
        author: bytes | None,
        twin: int | None,
        waits: Callable[[str], None],
        work: Callable[[bytes, tuple[int, ...]], Coroutine[Any, Any, None]],
    ) -> None:
        """Run a subscription's task `work` for as long as its author's signing key is valid.

        First look up that key and the twins to fetch from, and pass both to `work`. If the key is revoked or
        replaced, cancel `work` and return.

        The author is given by key (`author`), by `twin` id, or both. `waits` is called with the reason for each delay.
        """
        key, peers = await self.find(author, twin, waits)
        async with until_stopped() as tasks:
            tasks.create_task(work(key, peers))
            tasks.create_task(self._ask_after_rejections(peers[0]))
            is_account = twin is None and await self._positions.load(_twin_name(key)) is None
            signer = key if is_account else await self._signer_of(peers[0], key)
            while signer is not None and not await self._carrier.is_revoked(peers[0], signer):
                if self._announced.get(peers[0], key) != key:
                    break
                await asyncio.sleep(CHECK_EVERY_S)  # keys also expire, without any event
            raise Stopped
        event(_LOG, logging.WARNING, "an author key is no longer valid", twin=peers[0], author=key.hex())
        waits(f"the key of twin {peers[0]} was revoked or replaced: waiting for its new key")

    async def _ask_after_rejections(self, twin: int) -> None:
        while True:
            await asyncio.sleep(CHECK_EVERY_S)
            if twin in self._rejecting and time.monotonic() >= self._ask_again_s.get(twin, 0.0):
                self._ask_again_s[twin] = time.monotonic() + ASK_AGAIN_S
                with suppress(RmbError, RegistryUnavailable, TimeoutError):  # the subscription reports its own error
                    await self._request_key(twin)
                self._rejecting.discard(twin)

    async def find(
        self, author: bytes | None, twin: int | None, waits: Callable[[str], None]
    ) -> tuple[bytes, tuple[int, ...]]:
        """Return the public key of a publishing bridge (the author), and the ids of the peers from which its data can
        be fetched.

        The author's own peer comes first. The lookup is retried until it succeeds.

        Args:
            author, twin: the configured author key, twin id, or both.
            waits: called with the reason after each failed attempt.
        """
        backoff = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
        while True:
            try:
                return await self._resolve(author, twin)
            except (RmbError, RegistryUnavailable) as error:
                waits(error_text(error))
                source = f"twin {twin}" if author is None else author.hex()
                event(_LOG, logging.WARNING, "cannot find the author", source=source, reason=short(str(error)))
            await asyncio.sleep(backoff.next_s())

    async def _resolve(self, author: bytes | None, twin: int | None) -> tuple[bytes, tuple[int, ...]]:
        if twin is None:
            assert author is not None
            if (stored := await self._positions.load(_twin_name(author))) is None:
                with suppress(UnknownAccount):
                    return author, await self._peers_of_account(author)
                stored = str(await self._carrier.search(author))
                await self._positions.save(_twin_name(author), stored)
            twin = int(stored)
        key = await self._key_of(twin, author)
        _check_configured(author, twin, key)
        return key, (twin,)

    async def _peers_of_account(self, author: bytes) -> tuple[int, ...]:
        peers = await self._carrier.peers_of(author)
        if await self._carrier.is_revoked(peers[0], author):
            raise OtherError(f"the key {author.hex()} no longer signs for twin {peers[0]}: configure its new key")
        if self._announced.get(peers[0], author) != author:
            _check_configured(author, peers[0], await self._request_key(peers[0]))
        await add_earlier_key(self._positions, peers[0], author)  # for the day on which `author` is changed
        return peers

    async def _key_of(self, twin: int, expected: bytes | None) -> bytes:
        """Return the key with which a twin's bridge signs its data (its author key).

        The locally saved key is preferred. The key is requested from the twin if the saved one is missing, is revoked
        or differs from `expected`. A twin that has never responded is taken to have `expected`, until it does.
        """
        key = bytes.fromhex(await self._positions.load(_key_name(twin)) or "")
        if expected and not key:
            with suppress(NoAnswer):
                return await self._request_key(twin)
            return expected
        if not key or expected not in (None, key):
            return await self._request_key(twin)
        signer = await self._stored_signer(twin, key)
        if signer is not None and await self._carrier.is_revoked(twin, signer):
            try:
                key = await self._request_key(twin)
            except RmbError as error:
                cause = f"twin {twin} is no longer listed, or its key was revoked"
                raise OtherError(f"{cause}, and its new key is unknown: {error}") from None
        return key

    async def _request_key(self, twin: int) -> bytes:
        key, signer = await self._carrier.ask_signed(twin, AUTHOR, REQUEST_TIMEOUT_S)
        if len(key) != AUTHOR_BYTES:
            raise OtherError(f"twin {twin} did not return a valid author key")
        if (before := await self._positions.load(_key_name(twin))) and before != key.hex():
            await add_earlier_key(self._positions, twin, bytes.fromhex(before))
            self._ask_again_s.pop(twin, None)
        await self._positions.save(
            _signer_name(twin, key), signer.hex()
        )  # first, so that no key is stored without its signer
        await self._positions.save(_key_name(twin), key.hex())
        self._announced[twin] = key
        return key

    async def _stored_signer(self, twin: int, key: bytes) -> bytes | None:
        stored = await self._positions.load(_signer_name(twin, key))
        return None if stored is None else bytes.fromhex(stored)

    async def _signer_of(self, twin: int, key: bytes) -> bytes | None:
        """Return the key with which `twin` signed the announcement of its author key `key`.

        The author key is the key with which a bridge signs its data. Return `None` if the bridge now uses a different
        author key.

        If no signer is saved, ask the twin until it responds; `key` stays in use
        meanwhile.
        """
        while (signer := await self._stored_signer(twin, key)) is None:
            with suppress(RmbError):  # the subscription itself reports that the twin is offline
                return await self._stored_signer(twin, key) if await self._request_key(twin) == key else None
            await asyncio.sleep(RETRY_S_MAX)
        return signer


def _check_configured(author: bytes | None, twin: int, key: bytes) -> None:
    if author not in (None, key):
        raise OtherError(f"twin {twin} has the author key {key.hex()}, not the configured one: check `author`")


def _key_name(twin: int) -> str:
    return f"author {twin}"


def _twin_name(author: bytes) -> str:
    return f"twin {author.hex()}"


def _signer_name(twin: int, key: bytes) -> str:
    return f"signer {twin} {key.hex()}"
