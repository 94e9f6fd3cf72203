"""Conversion of local programs' requests and responses into messages to send (spec rmb 5.2, 5.4)."""

import asyncio
import time
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from typing import NamedTuple, TypeVar

from rmb_peer.protocol.address import Address
from rmb_peer.protocol.errors import BadRequest, RequestExpired
from rmb_peer.protocol.large_envelope import LARGE_BYTES
from rmb_peer.protocol.lifetime import LIFETIME_S_MAX, RESPONSE_LIFETIME_S, cap, stamp, ttl_s
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.plain_message import PlainMessage
from rmb_peer.queues.base import TakenItem
from rmb_peer.queues.codec.large_json import LightMessage, cut_dat, cut_json
from rmb_peer.queues.codec.messages import MalformedMessage, OutgoingRequest, OutgoingResponse

Parsed = TypeVar("Parsed", OutgoingRequest, OutgoingResponse)

gateway_address = lru_cache(maxsize=1024)(Address)
"""Returns the address of a twin's gateway."""

_RESPONSE_S = cap(RESPONSE_LIFETIME_S)


def as_first_sent(request: OutgoingRequest, taken_s: int) -> OutgoingRequest:
    """Return a recovered request with the expiry that it got at `taken_s`. Its receiver detects no later duplicate."""
    now_s, expiration_s = stamp(request.now_s, request.expiration_s, taken_s)
    return request._replace(now_s=now_s, expiration_s=min(expiration_s, LIFETIME_S_MAX))


def request_message(request: OutgoingRequest, uid: str, began_s: int, twin: int, once: bytes) -> PlainMessage:
    """Build the message for a local program's request.

    Args:
        request: the parsed request.
        uid: the request's id.
        began_s: Unix time at which its lifetime began; 0 for now.
        twin: the destination.
        once: the message id by which the receiver detects duplicates.

    Raises:
        RequestExpired: the request has expired.
    """
    now_s, expiration = stamp(began_s, request.expiration_s, int(time.time()))
    if ttl_s(now_s, expiration, now_s) is None:
        hint = "`exp` is 0" if request.expiration_s == 0 else "`now` + `exp` has passed"
        raise RequestExpired(f"request has expired: {hint}; give the lifetime in seconds")
    return PlainMessage(
        "request", uid, gateway_address(twin), now_s, cap(expiration), once, request.payload, request.schema,
        request.traceparent, request.command, request.tags, request.unordered, request.stream,
    )  # fmt: skip


def response_message(response: OutgoingResponse, once: bytes) -> PlainMessage:
    """Build the message for a service's response. `once` is the message id by which the receiver detects duplicates.

    Raises:
        BadRequest: `dst` is twin 0.
        RequestExpired: the response has expired.
    """
    to = response.destination
    if to.twin == 0:
        raise BadRequest("invalid `dst`: copy it from the request's `src`")
    now_s, expiration = stamp(response.now_s, _RESPONSE_S, int(time.time()))
    if not expiration:
        raise RequestExpired(f"response has expired: it is older than {_RESPONSE_S} seconds")
    message = PlainMessage(
        "response", response.uid, to, now_s, expiration, once, response.payload, response.schema, response.traceparent
    )
    if response.error is not None:
        message.kind = "error"
        message.payload = b""
        (message.code, message.text) = response.error
    return message


def request_envelope(request: OutgoingRequest, uid: str, began_s: int) -> Envelope:
    """Like `request_message`, but return an envelope without destination and `once`."""
    return request_message(request, uid, began_s, 0, b"").to_envelope()


class LargeDat(NamedTuple):
    """A large outgoing payload that is decoded from base64 in chunks.

    It comes from the `dat` field of a local program's JSON message. This class implements `LargePayload`.
    """

    message: LightMessage

    @property
    def payload_bytes(self) -> int:
        return self.message.payload_bytes

    def decoded(self, into: bytearray) -> Iterator[None]:
        try:
            yield from self.message.decoded(into)
        except ValueError:
            into.clear()
        else:
            return
        try:
            yield from self.message.tidied().decoded(into)
        except ValueError as error:
            raise BadRequest(f"malformed message: `dat` is not standard base64: it {error}") from None


def with_payload(response: OutgoingResponse, large: LargeDat) -> OutgoingResponse:
    """Return a response with its large payload, which is decoded in one step.

    Raises:
        MalformedMessage: the payload is not valid base64.
    """
    payload = bytearray()
    try:
        for _ in large.decoded(payload):
            pass
    except BadRequest as error:
        raise MalformedMessage(str(error), responds_to=(response.destination, response.uid)) from None
    return response._replace(payload=bytes(payload))


def large_dat(raw: bytes) -> LargeDat | None:
    """Return the payload (`dat` field) of a JSON message above `LARGE_BYTES`, for decoding in chunks.

    Return `None` if the message is smaller, or if the field cannot be extracted without parsing the whole message.
    """
    message = cut_dat(raw) if len(raw) > LARGE_BYTES else None
    return None if message is None else LargeDat(message)


async def large_payloads(items: Sequence[TakenItem]) -> dict[str, LargeDat]:
    """Return, by outbox entry, the large payloads that can be split off their messages, in either form."""
    found = {}
    for taken in items:
        if len(taken.raw) > LARGE_BYTES:
            if large := large_dat(taken.raw):
                found[taken.entry] = large
            elif message := await cut_json(taken.raw):
                found[taken.entry] = LargeDat(message)
            await asyncio.sleep(0)
    return found


def without_large(parse: Callable[[bytes], Parsed], large: LargeDat) -> Parsed:
    """Parse a large message, and leave its payload empty."""
    return parse(large.message.light)._replace(payload=b"")
