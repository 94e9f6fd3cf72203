"""Receives and routes envelopes from an rmb.2 sender, and acknowledges or rejects each one.

Rejections have the same error texts as in rmb.1. In addition, rmb.2 includes a retry delay, and reports rejected
responses as well as rejected requests.
"""

from collections.abc import Callable, Coroutine
from dataclasses import replace

from relay.delivery.handover import DirectEnvelope, DirectSender
from relay.delivery.sessions import Session
from relay.limits.windows import WINDOW_S
from relay.log_lines import log_routed
from relay.routing.deferral import Deferrals
from relay.routing.exchange import Exchange
from relay.routing.policy import SenderPolicy
from relay.routing.routing import Router
from relay.routing_rules import RATE_LIMITED, Refusal, no_envelope, too_large
from rmb_peer.protocol.envelope import turn_ping
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.protocol.large_envelope import for_routing
from rmb_peer.protocol.link.outcomes import IS_SAFE
from rmb_peer.protocol.pb.envelope_pb2 import Envelope


class Rmb2Intake:
    """Routes the envelopes that one sender sends over an rmb.2 connection, and acknowledges or rejects each.

    In its methods, `ticket` is an envelope's sequence number on that connection.
    """

    def __init__(
        self,
        exchange: Exchange,
        policy: SenderPolicy,
        sender: DirectSender,
        spawn: Callable[[Coroutine[None, None, None]], object],
        *,
        message_bytes_max: int,
        send_back: Callable[[DirectEnvelope], None] | None = None,
        since: Callable[[], int] = lambda: 0,
    ) -> None:
        """Create the router for the envelopes that arrive on a new rmb.2 connection.

        Args:
            exchange: the routing dependencies shared by all connections.
            policy: the rules for this sender, such as its rate limit.
            sender: receives the outcome of each envelope.
            spawn: runs a registry lookup, which must complete even if the connection ends first.
            message_bytes_max: larger envelopes are rejected.
            send_back: sends a pong to this connection; not needed if the policy rejects pings.
            since: returns the logical time at which this sender connected; see `SenderEpochs`. The sender's envelopes
                may bypass a mailbox only if the mailbox was read to the end after that time. Otherwise they could
                overtake envelopes stored through another relay process.
        """
        self._routing = Router(exchange, policy, self, spawn)
        self._backpressure = self._routing.backpressure
        self._allowance = policy.allowance
        self._via = policy.via
        self._exchange = exchange
        self._sender = sender
        self._message_bytes_max = message_bytes_max
        self._send_back = send_back
        self._since = since
        self._spawn = spawn

    def start_deferring(self) -> None:
        """Defer this sender's envelopes for slow receivers. Call before its first envelope."""
        if (loads := self._exchange.loads) is not None:
            self._sender = self._routing.deferrals = Deferrals(self._exchange, loads, self._sender, self._spawn)

    def resume(self, destination: str) -> None:
        """Accept envelopes for a deferred destination again."""
        if self._routing.deferrals is not None:
            self._routing.deferrals.resume(destination)

    @property
    def has_room(self) -> bool:
        """Whether the relay may read more envelopes from this sender now, without waiting for a queue or limit."""
        lanes = self._routing.lanes
        return self._backpressure.has_room and (lanes is None or lanes.has_room)

    async def room(self, held_since_s: float | None = None) -> None:
        """Wait until routing has caught up and can accept more of this sender's envelopes; see `Backpressure.room`."""
        if self._routing.lanes is not None:
            await self._routing.lanes.room()
        await self._backpressure.room(held_since_s)

    def take(self, envelopes: list[tuple[int, bytes]]) -> None:
        """Parse and route the envelopes of one frame, given as (sequence number, bytes) pairs.

        Envelopes that are malformed, too large or over the sender's rate limit are rejected.
        """
        passing = self._exchange.passing
        if passing is not None and passing.links and self._routing.lanes is None:
            self._routing.pass_for(self._sender)
        now_s = self._exchange.now_s()
        now = int(now_s)
        allowance = self._allowance
        route = self._routing.take
        size_bytes = 0
        for _, data in envelopes:
            size_bytes += len(data)
        if allowance is not None and allowance.take_all(len(envelopes), size_bytes, now_s):
            allowance = None  # the whole frame is already charged
        for number, data in envelopes:
            if allowance is not None and (too_fast := allowance.take(len(data), now_s)):
                self._refuse_unread(too_fast, number)
            elif len(data) > self._message_bytes_max:
                self._refuse_unread(too_large(self._message_bytes_max), number)
            else:
                try:
                    envelope = for_routing(data)
                except InvalidPayloadData as error:
                    self._refuse_unread(no_envelope(str(error)), number)
                else:
                    route(envelope, data, number, now)

    def _refuse_unread(self, refusal: Refusal, number: int) -> None:
        self._exchange.metrics.refusals[refusal.reason] += 1
        self._sender.refuse(number, refusal)

    # --- `Answers` ----------------------------------------------------------------------------------------------------

    def pong(self, envelope: Envelope, ticket: int) -> None:
        """Respond to a ping envelope with a pong. The ping, number `ticket`, is acknowledged once the pong is sent."""
        assert self._send_back is not None
        self._send_back(DirectEnvelope(turn_ping(envelope).SerializeToString(), 0, self._sender, ticket))

    def stored(self, ticket: int) -> None:
        """Acknowledge envelope number `ticket` to its sender as SAFE, which means stored in a mailbox or outbox."""
        self._sender.settle(ticket, IS_SAFE)

    def refuse(self, envelope: Envelope, refusal: Refusal, ticket: int) -> None:
        """Send the sender a rejection of envelope number `ticket`, with the reason and a retry delay."""
        if refusal is RATE_LIMITED:
            now_s = self._exchange.now_s()
            refusal = replace(refusal, retry_after_ms=int((WINDOW_S - now_s % WINDOW_S) * 1000) + 1)
        self._sender.refuse(ticket, refusal)

    def leave(self, ticket: int) -> bool:
        """Leave the envelope with sequence number `ticket` unacknowledged, so that its sender resends it.

        Always return true, meaning that the sender can resend: every rmb.2 sender does.
        """
        self._sender.leave()
        return True

    def hand_over(self, envelope: Envelope, data: bytes, session: Session, ticket: int) -> bool:
        """Try to pass an envelope straight to the connected receiver (`session`), without storing it in a mailbox.

        Return false if it must be stored instead. `ticket` is its sequence number on the sender's connection. The
        sender keeps the envelope until the receiving client has acknowledged it.
        """
        assert session.handover is not None
        direct = DirectEnvelope(data, envelope.timestamp + envelope.expiration, self._sender, ticket, self._via)
        if not session.handover.offer(direct, self._since()):
            return False
        log_routed(envelope, "direct")
        return True
