"""Requests whose answers may come without a signature: those that this relay has posted to a relay that posts back.

Relays of other makes cannot sign. Their answers to our requests are taken nevertheless, without any setting, but
nothing else: only for the uid of the request, which nobody off its way knows, only for its asker, and only as long as
it lives. The address does not count, because many relays send from another one than they listen at. The requests are
noted in the store, since any process of this relay may get the answer.
"""

import asyncio
import hashlib
import logging
from collections.abc import Callable
from typing import Any

from relay.store.client import STORE_ERRORS, Store
from relay.store.keys import AWAITED
from relay.store.lua import read_lua
from rmb_peer.protocol.envelope import Envelope, destination_of, parse_envelope, source_of
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.runtime.logs import event, get_logger

WAITING_MAX = 100_000
"""Requests that are remembered, about 10 MB; those that end first are forgotten first."""

CALLS_MAX = 16
"""Commands under way at once, which bounds connections to the store."""

_MARK_BYTES = 16
_LOG = get_logger("relay.federation")


class AwaitedAnswers:
    """The requests that wait for an answer."""

    def __init__(self, store: Store, now_s: Callable[[], float]) -> None:
        """Set up; nothing is sent yet.

        Args:
            store: where they are noted; closed by the caller.
            now_s: Unix seconds.
        """
        self._store: Any = store  # the types of both clients' commands differ without need
        self._now_s = now_s
        self._note = self._store.register_script(read_lua("relay.federation", "awaited"))
        self._calls = asyncio.Semaphore(CALLS_MAX)

    async def note(self, data: bytes, expires_at_s: int) -> None:
        """Note an envelope that is about to be posted, if it is a request. When the store fails, its answer needs a
        signature.

        Args:
            data: the envelope.
            expires_at_s: Unix second at which nobody waits any more.
        """
        envelope = _read(data)
        if envelope is None or envelope.WhichOneof("message") != "request":
            return
        mark = _mark(envelope.uid, source_of(envelope).twin)
        try:
            async with self._calls:
                await self._note(keys=[AWAITED], args=[int(self._now_s()), expires_at_s, mark, WAITING_MAX])
        except STORE_ERRORS as error:
            event(_LOG, logging.WARNING, "a request to another relay could not be noted", reason=str(error))

    async def any(self) -> bool:
        """Whether any request waits for an answer."""
        return bool(await self._ask("exists", AWAITED))

    async def answered_by(self, body: bytes) -> bool:
        """Whether this is the answer, or an error, to a request that waits for one."""
        envelope = _read(body)
        if envelope is None or envelope.WhichOneof("message") not in ("response", "error"):
            return False
        until_s = await self._ask("zscore", AWAITED, _mark(envelope.uid, destination_of(envelope).twin))
        return until_s is not None and float(until_s) >= int(self._now_s())

    async def _ask(self, command: str, *arguments: str | bytes) -> Any:
        try:
            async with self._calls:
                return await getattr(self._store, command)(*arguments)
        except STORE_ERRORS as error:
            event(_LOG, logging.WARNING, "cannot see who may answer without a signature", reason=str(error))
            return None


def _read(data: bytes) -> Envelope | None:
    try:
        return parse_envelope(data)
    except InvalidPayloadData:
        return None


def _mark(uid: str, asker: int) -> bytes:
    return hashlib.blake2b(f"{asker}:{uid}".encode(errors="surrogatepass"), digest_size=_MARK_BYTES).digest()
