"""Requests of the durable sender to other gateways, which relays never store."""

import asyncio
import os
from typing import Protocol

from rmb_peer.durable import wire
from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.drafts import Draft
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.endpoint.large import DecodedPayload
from rmb_peer.protocol.errors import OldFormat, RmbError
from rmb_peer.protocol.forgery import safe_uid
from rmb_peer.protocol.large_envelope import LARGE_BYTES
from rmb_peer.protocol.names import BULK_UID_PREFIX, FAIL_FAST
from rmb_peer.protocol.pb.envelope_pb2 import Envelope

Response = asyncio.Future[bytes | RmbError]
"""The payload of a response, or the failure. Cancel it to stop waiting; it has no timeout."""


class Format2Response(bytes):
    """The payload of a response in format 2 to another command than `rmb.durable`. Only rmb-peer sends that format."""


class Link(Protocol):
    """What the sender needs of the network."""

    @property
    def connected(self) -> asyncio.Event:
        """An event that is set while a relay is connected."""

    def request(
        self,
        twin: int,
        command: str,
        payload: bytes,
        compress: bool = False,
        accounts: tuple[bytes, ...] = (),
        *,
        bulk: bool = False,
    ) -> Response:
        """Send a request. An error that the twin or a relay responds with is an `ErrorAnswer`.

        A reply in format 1 to a request in format 2 counts as a relay's error, since a relay may have forged it.
        For `accounts`, see `Draft`. Later requests overtake one with `bulk`, unless they have it too.
        """

    def renew_record(self, twin: int) -> None:
        """Refresh a twin's registry record in the background."""


class EndpointLink:
    """The `Link` through a gateway's endpoint. Every request has the tag `fail-fast`."""

    def __init__(self, endpoint: Endpoint) -> None:
        self._endpoint = endpoint
        self.connected = endpoint.pool.anyone_connected

    def request(
        self,
        twin: int,
        command: str,
        payload: bytes,
        compress: bool = False,
        accounts: tuple[bytes, ...] = (),
        *,
        bulk: bool = False,
    ) -> Response:
        """Send a request; see `Link`."""
        uid = safe_uid(BULK_UID_PREFIX if bulk else wire.UID_PREFIX, os.urandom(16))
        large = DecodedPayload(payload) if len(payload) > LARGE_BYTES else None
        envelope = Envelope(uid=uid, expiration=wire.LIFETIME_S, tags=FAIL_FAST, plain=b"" if large else payload)
        envelope.request.command = command
        envelope.destination.twin = twin

        def read(reply: Arrival) -> bytes | RmbError:
            in_format_2 = not envelope.HasField("source")  # only format 1 is signed in place, with its source
            return _result(command, reply, sent_in_format_2=in_format_2)

        return self._endpoint.request(Draft(envelope, large=large, compress=compress, accounts=accounts), read)

    def renew_record(self, twin: int) -> None:
        """Refresh a twin's registry record in the background."""
        self._endpoint.renew_record(twin)


def _result(command: str, reply: Arrival, *, sent_in_format_2: bool) -> bytes | RmbError:
    error = reply.envelope.error
    is_downgraded = sent_in_format_2 and reply.epoch is None
    if reply.kind == "error":
        return ErrorAnswer(error.code, error.message, from_relay=is_downgraded or not reply.source.twin)
    if is_downgraded:
        return ErrorAnswer(OldFormat.code, "a request in format 2 got a response in format 1", from_relay=True)
    return reply.payload if command == wire.COMMAND or reply.epoch is None else Format2Response(reply.payload)
