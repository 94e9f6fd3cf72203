"""A transport that sends batches of gossip messages to other gateways through relays, one envelope per batch."""

import os
from collections.abc import Callable

from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.drafts import Draft
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.gossip.core.messages import PeerId
from rmb_peer.protocol.errors import InvalidPayloadData, RefusedByRelay, RmbError
from rmb_peer.protocol.forgery import safe_uid
from rmb_peer.protocol.names import PIECE_UID_PREFIX, TOPIC_COMMAND, TOPIC_DATA_COMMAND
from rmb_peer.protocol.pb.envelope_pb2 import Envelope

LIFETIME_S = 20
"""Seconds that gossip messages may take to arrive.

It is short because messages about neighbor relationships quickly become stale.
"""

AGE_S_MAX = LIFETIME_S + 60
"""An envelope's lifetime. A clock may differ by 60 s without being reported as wrong."""

_FAIL_FAST = "fail-fast"

_REJECTION_CODES = (403, 404)
"""Error codes with which a peer says that it does not accept gossip from us.

Other errors from a peer, such as for an expired envelope, only show that the peer is running.
"""


class RelayRoute:
    """The transport (`Route`) that sends batches of gossip messages through relays, and so reaches every gateway.

    Attributes:
        arrived: called with each received batch (bundle).
        lost: called when a peer is unreachable.
        dated: called with the sender's time of each received batch.
    """

    def __init__(
        self,
        endpoint: Endpoint,
        *,
        arrived: Callable[[PeerId, bytes], None],
        lost: Callable[[PeerId], None],
        dated: Callable[[PeerId, float], None],
    ) -> None:
        """Register with the endpoint to receive the gossip that other gateways send as `TOPIC_COMMAND` requests."""
        self.arrived = arrived
        self.lost = lost
        self.dated = dated
        self._endpoint = endpoint
        self._uids: dict[PeerId, str] = {}
        """For each peer, the correlation id of all envelopes sent to it, so that an error response identifies that
        peer.
        """
        endpoint.on_request(TOPIC_COMMAND, self._on_bundle)

    def send(self, peer: PeerId, bundle: bytes, ended: Callable[[], None]) -> None:
        """Send a batch of gossip messages to a peer through relays, without blocking.

        `ended` is called when the send has succeeded or failed.
        """
        uid = self._uids.get(peer)
        if uid is None:
            uid = self._uids[peer] = safe_uid("topic-", os.urandom(8))
            self._endpoint.expect(uid, lambda arrival: self._on_response(peer, arrival))
        envelope = Envelope(uid=uid, expiration=AGE_S_MAX, tags=_FAIL_FAST, plain=bundle)
        envelope.request.command = TOPIC_COMMAND
        envelope.destination.twin = peer

        def failed(error: RmbError) -> None:
            ended()
            if not (isinstance(error, RefusedByRelay) and error.retry_after_ms):
                self.lost(peer)

        self._endpoint.send(Draft(envelope, arrived=lambda _: ended(), failed=failed))

    async def ask(self, peer: PeerId, command: str, payload: bytes, timeout_s: float) -> bytes:
        """Send a request to a peer through relays and return the response payload."""
        uid = safe_uid(PIECE_UID_PREFIX, os.urandom(16)) if command == TOPIC_DATA_COMMAND else None
        return (await self._endpoint.ask(peer, command, payload, timeout_s=timeout_s, tags=_FAIL_FAST, uid=uid)).payload

    def forget(self, peer: PeerId) -> None:
        """Stop listening for error responses to the gossip sent to `peer`, and discard the correlation id (uid) used
        for it.

        This is called when no gossip has been sent to the peer for a while.
        """
        if peer in self._uids:
            self._endpoint.expect_no_more(self._uids.pop(peer))

    def _on_response(self, peer: PeerId, arrival: Arrival) -> None:
        """Acknowledge a response to gossip that was sent to `peer`.

        If the response is an error from a relay, or says that the peer rejects gossip, report the peer as unreachable
        to the `lost` callback.
        """
        arrival.settle()
        refuses = arrival.source.twin == peer and arrival.envelope.error.code in _REJECTION_CODES
        if arrival.kind == "error" and (refuses or arrival.source.twin == 0):
            self.lost(peer)

    def _on_bundle(self, arrival: Arrival) -> None:
        arrival.settle()  # acknowledge at once: repair recovers any loss
        peer = arrival.source.twin
        if peer == self._endpoint.who.twin_id or arrival.source.session is not None:
            raise InvalidPayloadData("topics are for gateways")
        self.dated(peer, arrival.envelope.timestamp)
        self.arrived(peer, arrival.payload)
