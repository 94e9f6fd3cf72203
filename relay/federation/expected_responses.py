"""Tracks requests posted to other relays, so that their responses can be accepted without a relay signature.

Other relay implementations cannot sign their posts. By default only their responses are accepted: here those to this
relay's requests, and others in `inbound/foreign_responses.py`. A response must match the request's uid (known only
along its path) and its caller, and arrive before the request expires. The source address is not checked, because many
relays send from a different address than they listen on. Requests are recorded in Redis, since any process of this
relay may receive the response.

The frames of a streamed response count as responses. A stream can outlive its request, so each frame that the caller
sends (an acknowledgement, at least every 10 s) extends the request's record to that frame's expiry. Nothing that
arrives from outside creates or extends a record.
"""

import asyncio
import hashlib
import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from relay.store.client import STORE_ERRORS, Store, unless_shard_hangs
from relay.store.keys import AWAITED
from rmb_peer.protocol.envelope import destination_of, parse_envelope, source_of
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.protocol.lifetime import LIFETIME_S_MAX
from rmb_peer.protocol.names import STREAM_UID_PREFIX
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.lua_folder import LuaFolder

WAITING_MAX = 100_000
"""Maximum number of forwarded requests that Redis remembers (about 10 MB).

A request sent to another relay is remembered so that its response can be accepted without a relay signature. The
requests that expire first are evicted first.
"""

CALLS_MAX = 16
"""Maximum number of concurrent Redis commands for recording and looking up forwarded requests.

This bounds the number of Redis connections that these commands use.
"""

RENEWABLE_S = LIFETIME_S_MAX + 60
"""Seconds after its expiry for which a record can still be extended: the longest that a stream waits for its caller."""

_DIGEST_BYTES = 16
_LOG = get_logger("relay.federation")


class ExpectedResponses:
    """A set in Redis of the requests that this relay has forwarded to other relays by HTTP POST.

    A response to one of them is accepted even from a relay that does not sign its posts.
    """

    def __init__(self, store: Store, now_s: Callable[[], float]) -> None:
        """Prepare to record, in the Redis `store`, the requests that are forwarded to other relays.

        The caller closes `store`; `now_s` returns Unix seconds.
        """
        self._store: Any = store  # the standalone and cluster clients have incompatible type hints
        self._now_s = now_s
        self._note = self._store.register_script(LuaFolder("relay/federation")("awaited.lua"))
        self._calls = asyncio.Semaphore(CALLS_MAX)

    async def note(self, data: bytes, expires_at_s: int) -> None:
        """Record in Redis a request that is about to be forwarded to another relay.

        The response is then accepted even if that relay does not sign its HTTP posts. A frame of a stream extends the
        record of its request, and other envelopes are ignored. If Redis fails, a warning is logged, and the response
        will need a signature.

        Args:
            data: the serialised envelope.
            expires_at_s: when the envelope expires, in Unix seconds.
        """
        envelope = _read(data)
        if envelope is None:
            return
        is_frame = envelope.HasField("response") and envelope.uid.startswith(STREAM_UID_PREFIX)
        if not is_frame and not envelope.HasField("request"):
            return
        digest = _request_digest(envelope.uid, source_of(envelope).twin)
        try:
            async with self._calls:
                now_s = int(self._now_s())
                arguments: list[int | bytes] = [now_s, expires_at_s, digest, WAITING_MAX, RENEWABLE_S, int(is_frame)]
                await unless_shard_hangs(self._store, AWAITED, partial(self._note, keys=[AWAITED], args=arguments))
        except STORE_ERRORS as error:
            event(_LOG, logging.WARNING, "cannot record a forwarded request in Redis", reason=str(error))

    async def any(self) -> bool:
        """Return whether any request forwarded to another relay is still recorded in Redis as awaiting a response."""
        return bool(await self._query("zcount", AWAITED, str(int(self._now_s())), "+inf"))

    async def answered_by(self, body: bytes) -> bool | None:
        """Return whether the envelope in `body` answers a request that this relay forwarded; `None` if Redis fails.

        The envelope must be a response, a stream's frame or an error, and the request's record must not have expired.
        """
        envelope = read_response(body)
        if envelope is None:
            return False
        until_s = await self._query("zscore", AWAITED, _request_digest(envelope.uid, destination_of(envelope).twin))
        if until_s is False:
            return None
        return until_s is not None and float(until_s) >= int(self._now_s())

    async def _query(self, command: str, *arguments: str | bytes) -> Any:
        """Return the result of a Redis command, or `False` if it fails."""
        try:
            async with self._calls:
                return await unless_shard_hangs(
                    self._store, AWAITED, partial(getattr(self._store, command), *arguments)
                )
        except STORE_ERRORS as error:
            event(_LOG, logging.WARNING, "cannot read the expected responses from Redis", reason=str(error))
            return False


def read_response(body: bytes) -> Envelope | None:
    """Return the envelope in `body` if it is a response, a stream's frame or an error."""
    envelope = _read(body)
    return envelope if envelope is not None and envelope.WhichOneof("message") in ("response", "error") else None


def _read(data: bytes) -> Envelope | None:
    try:
        return parse_envelope(data)
    except InvalidPayloadData:
        return None


def _request_digest(uid: str, caller: int) -> bytes:
    name = f"{caller}:{uid.removeprefix(STREAM_UID_PREFIX)}"
    return hashlib.blake2b(name.encode(errors="surrogatepass"), digest_size=_DIGEST_BYTES).digest()
