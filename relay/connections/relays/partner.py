"""Envelopes from a partner's relay, by link or by post.

The source must be a guest of that partner, and the destination a site that is shared with it. An error without a
source must be about a request that this relay sent to that partner; if another relay of this network sent it, the
rejection makes the partner try that one. An envelope for a site that does not use this relay is forwarded once, to a
relay of this network.
"""

import asyncio
import time
from collections.abc import Callable, Coroutine
from functools import partial

from relay.connections.relays.link_policy import RelayPolicy
from relay.delivery.handover import DirectSender
from relay.delivery.sessions import Session
from relay.directory.border import NOT_SHARED, Border
from relay.directory.partner_rate import PAUSE_S_MIN, cost_of
from relay.federation.inbound.admission import ACCEPTED, PostAnswer, answer_of, bad_request
from relay.limits.senders import Via
from relay.routing.exchange import Exchange
from relay.routing.policy import Forward, Undecided, place_absent
from relay.routing.rmb2_intake import Rmb2Intake
from relay.routing.routing import Router
from relay.routing_rules import OFFLINE, SHUTTING_DOWN, Refusal
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.directory.partner_facts import PartnerRelay
from rmb_peer.protocol.envelope import parse_envelope
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.protocol.link.outcomes import Allowance
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.registry.lookup_queue import LookupResult

NOT_SENT = Refusal("not_sent", "this relay has sent no such request to your network", NOT_SHARED.code)
_FOREIGN_SOURCE = Refusal("wrong_source", NOT_SHARED.text, NOT_SHARED.code)


class PartnerPolicy(RelayPolicy):
    """The rules for the envelopes of one link or post of a partner's relay."""

    def __init__(self, exchange: Exchange, relay: PartnerRelay) -> None:
        assert exchange.border is not None
        super().__init__(exchange, lambda size_bytes: None, Via(f"partner-{relay.partner[:8].hex()}", ""))
        self.border: Border = exchange.border
        self.partner = relay.partner

    def refuse(
        self, envelope: Envelope, destination: Address, size_bytes: int, now_s: int
    ) -> Refusal | Undecided | None:
        """Return the reason to reject an envelope. Nothing about the destination shows unless it is shared."""
        source = envelope.source.twin
        if source == 0 and envelope.HasField("error") and self.border.partners.is_active(self.partner):
            return Undecided(partial(self._refuse_error, envelope))
        if (guest := self.border.guests.get(source)) is None or guest.partner != self.partner:
            return _FOREIGN_SOURCE
        return self._refuse_guest(self.border, envelope, destination) or self._refuse_in_order(envelope, destination)

    async def _refuse_error(self, error: Envelope) -> Refusal | None:
        is_known = await self.border.sent.take(self.partner, error, others=bool(self._exchange.presence.others))
        return None if is_known else NOT_SENT

    def place(self, envelope: Envelope, twin: LookupResult) -> Forward | Refusal | None:
        """Route like an own site's envelope: the partner does not know which relays the destination uses."""
        return place_absent(self._exchange, envelope, twin)

    def refused(self, envelope: Envelope, refusal: Refusal) -> None:
        """Count a rejection for the partner, and keep the order."""
        self.border.rejected[self.partner, refusal.reason] += 1
        super().refused(envelope, refusal)


class PartnerIntake(Rmb2Intake):
    """The intake of a partner's link. Over the partner's rate it reads nothing, so the link's window slows the sender.

    Rejected envelopes count against the rate too.
    """

    def __init__(
        self,
        exchange: Exchange,
        relay: PartnerRelay,
        sender: DirectSender,
        spawn: Callable[[Coroutine[None, None, None]], object],
        *,
        message_bytes_max: int,
    ) -> None:
        policy = PartnerPolicy(exchange, relay)
        super().__init__(exchange, policy, sender, spawn, message_bytes_max=message_bytes_max)
        self._bucket = policy.border.bucket(relay.partner)
        self._border = policy.border
        self._partner = relay.partner

    def allowance(self) -> Allowance:
        """Return the state of the partner's rate limit, by which its relay sizes its batches."""
        return self._border.allowance(self._partner)

    @property
    def has_room(self) -> bool:
        return not self._bucket.wait_s(0, time.monotonic()) and super().has_room

    async def room(self, held_since_s: float | None = None) -> None:
        await super().room(held_since_s)
        if wait_s := self._bucket.wait_s(0, time.monotonic()):  # only once, so that the partner's links take turns
            self._exchange.metrics.slowed_s += (pause_s := max(wait_s, PAUSE_S_MIN))
            await asyncio.sleep(pause_s)

    def take(self, envelopes: list[tuple[int, bytes]]) -> None:
        size_bytes = sum(len(data) for _, data in envelopes)
        self._bucket.spend(cost_of(len(envelopes), size_bytes), time.monotonic())
        self._border.note_allowance(self._partner, "in", self.allowance())
        super().take(envelopes)


async def accept_partner_post(data: bytes, exchange: Exchange, relay: PartnerRelay) -> PostAnswer:
    """Route an envelope that a partner's relay has posted, and return the HTTP response."""
    try:
        envelope = parse_envelope(data)
    except InvalidPayloadData as error:
        exchange.metrics.refusals["no_envelope"] += 1
        return bad_request(str(error))
    outcome = _PostOutcome()
    Router(exchange, PartnerPolicy(exchange, relay), outcome, outcome.spawn).take(
        envelope, data, 0, int(exchange.now_s())
    )
    return await asyncio.shield(outcome.answer)


class _PostOutcome:
    """The `OutcomeReporter` of one post."""

    def __init__(self) -> None:
        self.answer: asyncio.Future[PostAnswer] = asyncio.get_running_loop().create_future()
        self._tasks: list[asyncio.Task[None]] = []

    def spawn(self, work: Coroutine[None, None, None]) -> None:
        self._tasks.append(asyncio.create_task(work))

    def pong(self, envelope: Envelope, ticket: int) -> None:
        raise AssertionError("the policy rejects pings")

    def stored(self, ticket: int) -> None:
        self.answer.set_result(ACCEPTED)

    def refuse(self, envelope: Envelope, refusal: Refusal, ticket: int) -> None:
        status = 404 if refusal is OFFLINE else 500 if refusal.retry_after_ms else refusal.code or 400
        self.answer.set_result(PostAnswer(status, refusal.text))

    def leave(self, ticket: int) -> bool:
        self.answer.set_result(answer_of(SHUTTING_DOWN))
        return True

    def hand_over(self, envelope: Envelope, data: bytes, session: Session, ticket: int) -> bool:
        return False
