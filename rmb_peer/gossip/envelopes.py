"""Bundles of messages in envelopes, through relays."""

import os
from collections.abc import Callable

from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.endpoint.sender import Draft
from rmb_peer.gossip.core.messages import PeerId
from rmb_peer.protocol.envelope import Envelope
from rmb_peer.protocol.errors import InvalidPayloadData, RefusedByRelay, RmbError
from rmb_peer.protocol.names import TOPIC_COMMAND

LIFETIME_S = 20
"""A message about the state of a link is worth nothing later."""

_FAIL_FAST = "fail-fast"

_REFUSALS = (403, 404)
"""Other errors of a peer, such as that an envelope came too late, only show that it lives."""


class Envelopes:
    """The route that reaches every gateway; see `Route`.

    Attributes:
        arrived, lost: set them before the endpoint runs: a bundle came; a peer cannot be reached.
    """

    def __init__(self, endpoint: Endpoint) -> None:
        """Take what comes for topics."""
        self.arrived: Callable[[PeerId, bytes], None] = lambda peer, bundle: None
        self.lost: Callable[[PeerId], None] = lambda peer: None
        self._endpoint = endpoint
        self._uids: dict[PeerId, str] = {}
        """One for all envelopes to a peer: an error that comes back with it says who cannot be reached."""
        endpoint.on_request(TOPIC_COMMAND, self._came)

    def send(self, peer: PeerId, bundle: bytes, ended: Callable[[], None]) -> None:
        """See `Route`."""
        uid = self._uids.get(peer)
        if uid is None:
            uid = self._uids[peer] = f"topic-{os.urandom(8).hex()}"
            self._endpoint.expect(uid, lambda arrival: self._answered(peer, arrival))
        envelope = Envelope(uid=uid, expiration=LIFETIME_S, tags=_FAIL_FAST, plain=bundle)
        envelope.request.command = TOPIC_COMMAND
        envelope.destination.twin = peer

        def failed(error: RmbError) -> None:
            ended()
            if not (isinstance(error, RefusedByRelay) and error.retry_after_ms):
                self.lost(peer)

        self._endpoint.send(Draft(envelope, arrived=lambda _: ended(), failed=failed))

    async def ask(self, peer: PeerId, command: str, payload: bytes, timeout_s: float) -> bytes:
        """See `Route`."""
        return (await self._endpoint.ask(peer, command, payload, timeout_s=timeout_s, tags=_FAIL_FAST)).payload

    def forget(self, peer: PeerId) -> None:
        """See `Route`."""
        if peer in self._uids:
            self._endpoint.expect_no_more(self._uids.pop(peer))

    def _answered(self, peer: PeerId, arrival: Arrival) -> None:
        """Nothing but errors is answered."""
        arrival.settle()
        refuses = arrival.source.twin == peer and arrival.envelope.error.code in _REFUSALS
        if arrival.kind == "error" and (refuses or arrival.source.twin == 0):
            self.lost(peer)

    def _came(self, arrival: Arrival) -> None:
        arrival.settle()  # what gets lost here is repaired
        peer = arrival.source.twin
        if peer == self._endpoint.who.twin_id or arrival.source.session is not None:
            raise InvalidPayloadData("topics are for gateways")
        self.arrived(peer, arrival.payload)
