"""Receives envelopes from an rmb.1 client, one per frame, and routes them.

Nothing is acknowledged. If a request cannot be routed, its sender gets an error envelope. The sender of a failed
response is not told (spec rmb 6.3).
"""

from collections.abc import Callable, Coroutine

from relay.delivery.sessions import Session
from relay.mailboxes.base import Receipt
from relay.routing.exchange import Exchange
from relay.routing.policy import ClientPolicy
from relay.routing.routing import Router
from relay.routing_rules import STORE_FAILED, Refusal
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.envelope import parse_envelope, relay_error, turn_ping
from rmb_peer.protocol.lifetime import ERROR_LIFETIME_S
from rmb_peer.protocol.pb.envelope_pb2 import Envelope


class Rmb1Intake:
    """Router of the frames of one rmb.1 session. A `ticket` argument is a frame's sequence number, from 1.

    Attributes:
        frames: the number of frames received.
        backpressure: decides when the next frame may be read.
    """

    def __init__(
        self,
        owner: Address,
        exchange: Exchange,
        reply: Callable[[bytes], None],
        spawn: Callable[[Coroutine[None, None, None]], object],
        dealt_with: Callable[[int], None],
    ) -> None:
        """Create the router for the envelopes that a newly authenticated rmb.1 client sends.

        Args:
            owner: the session's address.
            exchange: the relay's mailbox delivery, registry lookup, rate limits and metrics.
            reply: sends an envelope to this connection, bypassing the mailbox.
            spawn: runs a registry lookup, which must complete even if the connection ends first.
            dealt_with: called once per envelope, with its frame number, when a relay crash can no longer lose it: it is
                stored, or it was rejected and its sender is being notified.
        """
        policy = ClientPolicy(owner, exchange)
        self._routing = Router(exchange, policy, self, spawn)
        self.backpressure = self._routing.backpressure
        self.frames = 0
        self._allowance = policy.allowance
        self._owner = owner
        self._exchange = exchange
        self._reply = reply
        self._dealt_with = dealt_with

    def frame(self, data: bytes) -> Envelope:
        """Parse one binary WebSocket frame as an envelope, route the envelope, and return it.

        Raises:
            InvalidPayloadData: the frame is not an envelope; the connection must be closed (spec rmb 6.3, step 2).
        """
        envelope = parse_envelope(data)
        self.frames += 1
        now_s = self._exchange.now_s()
        if self._allowance is not None and (too_fast := self._allowance.take(len(data), now_s)):
            self._routing.refuse(envelope, too_fast, self.frames)
        else:
            self._routing.take(envelope, data, self.frames, int(now_s))
        return envelope

    # --- `Answers` ----------------------------------------------------------------------------------------------------

    def pong(self, envelope: Envelope, ticket: int) -> None:
        """Respond to a ping envelope with a pong, on this connection only. `ticket` is the ping's frame number."""
        self._reply(turn_ping(envelope).SerializeToString())
        self._dealt_with(ticket)

    def stored(self, ticket: int) -> None:
        """Record that the envelope in the client's frame number `ticket` is stored in Redis.

        rmb.1 has no acknowledgements, so the relay's next WebSocket pong tells the client that the envelope is stored.
        """
        self._dealt_with(ticket)

    def refuse(self, envelope: Envelope, refusal: Refusal, ticket: int) -> None:
        """Respond to a rejected request by sending the client an error envelope.

        Rejected envelopes that are not requests are dropped silently. `ticket` is the number of the rejected frame.
        """
        if envelope.WhichOneof("message") != "request":
            self._dealt_with(ticket)
            return
        error = relay_error(envelope.uid, refusal.text, int(self._exchange.now_s()), self._owner).SerializeToString()
        if refusal.reason == STORE_FAILED:
            self._reply(error)  # bypass the mailbox: Redis is failing
            self._dealt_with(ticket)
            return

        def on_stored(stored: Receipt | Exception) -> None:
            if isinstance(stored, Exception):
                self._reply(error)
            self._dealt_with(ticket)

        self._exchange.delivery.deliver_then(self._owner, error, ERROR_LIFETIME_S, on_stored)

    def leave(self, ticket: int) -> bool:
        """Return false, meaning that the relay must still store or reject envelope number `ticket` during shutdown.

        Dropping it unacknowledged would lose it, because most rmb.1 clients never resend.
        """
        return False

    def hand_over(self, envelope: Envelope, data: bytes, session: Session, ticket: int) -> bool:
        """Return false: envelopes from rmb.1 senders are always stored in Redis, never delivered directly from memory.

        Such a sender takes the relay's WebSocket pong as confirmation that its earlier envelopes survive a relay crash.
        """
        return False
