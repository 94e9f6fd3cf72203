"""Fallbacks for an envelope that a remote relay does not accept: the next relay, a local mailbox, or an error reply."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from relay.delivery.error_replies import TellSender
from relay.federation.outbound.candidates import Candidates, Tried
from relay.federation.outbound.outbox import Outboxes
from relay.federation.outbound.outbox_records import OutboxFailed
from relay.federation.outbound.post_responses import is_unlisted
from relay.federation.outbound.transport import QueuedEnvelope, Rejected, TryAgain
from relay.log_lines import log_routed
from relay.mailboxes.base import MailboxFailed
from relay.routing_rules import EXPIRED, OFFLINE, UNKNOWN_TWIN, uses_this_relay
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.envelope import destination_of, is_fail_fast, parse_envelope
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.protocol.large_envelope import for_routing
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.cached import NotCached
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.lookup import RefreshingLookup

if TYPE_CHECKING:
    from relay.directory.border import Border

DeliverHere = Callable[[Address, bytes, int], Awaitable[object]]
"""A function that stores an envelope in a local mailbox, given its destination, bytes and remaining TTL in seconds."""


class Fallbacks:
    """Reroutes envelopes that a remote relay has not accepted, or reports the failure to their requesters.

    Each method that handles an envelope returns whether the envelope may be removed from its outbox.
    """

    def __init__(
        self,
        outboxes: Outboxes,
        candidates: Candidates,
        lookup: RefreshingLookup,
        domains: frozenset[str],
        tell: TellSender,
        deliver_here: DeliverHere,
        now_s: Callable[[], float],
        *,
        border: "Border | None" = None,
        is_connected: Callable[[Address], Awaitable[bool]] | None = None,
        is_on_chain: bool = False,
    ) -> None:
        """Set up the rerouting of envelopes that a remote relay has not accepted.

        Args:
            outboxes: receives rerouted envelopes.
            candidates: selects the next relay.
            lookup: looks up twin records.
            domains: the names of this relay.
            tell: sends an error to a requester.
            deliver_here: delivers to twins that have moved to this relay.
            now_s: returns Unix seconds.
            border: the border to partner networks, if this relay is in a network.
            is_connected: returns whether a session is connected to this relay.
            is_on_chain: whether the registry is tfchain, where a relay may learn of a new twin late.
        """
        self._is_on_chain = is_on_chain
        self._is_connected = is_connected
        self._border = border
        self._outboxes = outboxes
        self._candidates = candidates
        self._lookup = lookup
        self._domains = domains
        self._send_error = tell
        self._deliver_here = deliver_here
        self._now_s = now_s

    async def barred(self, name: str, queued: QueuedEnvelope) -> bool:
        """Give up an envelope in the outbox `name` if it may not, or no longer, cross to or from a partner."""
        if (border := self._border) is None or not border.partners.known:
            return False
        try:
            envelope = for_routing(queued.data)
        except InvalidPayloadData:
            return border.is_outbox(name)
        if (refusal := border.refuse_queued(envelope, name)) is None:
            return False
        source = envelope.source.twin
        destination = envelope.destination.twin
        border.count(source if source in border.guests else destination, "withdrawn")
        return await self._give_up(queued, refusal.text)

    async def expired(self, queued: QueuedEnvelope) -> bool:
        """Send the requester an error for an envelope that expired in an outbox (spec rmb 6.8).

        Return true, which tells the caller to remove the envelope from the outbox.
        """
        return await self._give_up(queued, EXPIRED.text)

    async def is_premature(self, name: str, queued: QueuedEnvelope, refused: Rejected) -> bool:
        """Return whether relay `name` rejected an envelope only because it has another version of the twin's record.

        One of the two relays has yet to learn of a move or a new twin, so the envelope must wait.
        """
        may_lack_move = is_unlisted(name, refused)
        may_lack_twin = self._is_on_chain and refused.reason == "unknown"
        if not (may_lack_move or may_lack_twin) or (envelope := _read(queued)) is None:
            return False
        try:
            twin = await self._lookup.refresh(envelope.destination.twin)
        except RegistryUnavailable:
            return True
        return twin is not None and uses_this_relay(twin, frozenset({name}))

    async def refused(self, name: str, queued: QueuedEnvelope, refused: Rejected) -> bool:
        """Reroute an envelope that relay `name` rejected, or send the requester an error if no relay is left.

        Return whether the envelope may be removed from the outbox for `name`. Before giving up, the destination's
        registry record is fetched again, since the twin may have just changed relays.
        """
        tried = Tried.read(queued.tried)
        now_tried = replace(tried, refused=tried.refused | {name})
        try:
            twin = await self._twin(queued)
            target = None if twin is None else self._candidates.after_refusal(twin, name, tried, self._now_s())
            if twin is not None and target is None:
                twin = await self._lookup.refresh(twin.id)
                if twin is not None and await self._is_here(twin, queued, tried):
                    return await self._delivered_here(queued)
                target = None if twin is None else self._candidates.after_refusal(twin, name, tried, self._now_s())
        except RegistryUnavailable:
            target = None
        if target is not None and await self._moved(queued, target, now_tried):
            return True
        return await self._give_up(queued, self._text(tried, refused.text))

    async def failing(
        self, name: str, queued: QueuedEnvelope, trouble: TryAgain, *, whole: bool, lasting: bool = False
    ) -> bool:
        """After a temporary failure of relay `name`, move an envelope to another healthy relay of its destination.

        If there is no such relay, the envelope stays queued. A `fail-fast` envelope does not wait (spec rmb 6.6): its
        requester gets an error. Return whether the envelope may be removed from the outbox for `name`.

        Args:
            name: the relay that failed.
            queued: the envelope.
            trouble: the failure.
            whole: the relay fails for all envelopes, not only this one.
            lasting: only an operator can end the failure, so no request waits.
        """
        try:
            twin = await self._twin(queued)
        except RegistryUnavailable:
            return False
        if twin is None:
            return await self._give_up(queued, UNKNOWN_TWIN.text)
        tried = Tried.read(queued.tried)
        if await self._is_here(twin, queued, tried):
            return await self._delivered_here(queued)
        target = self._candidates.after_failure(twin, name, tried, self._now_s(), whole=whole)
        if target is not None and await self._moved(queued, target, replace(tried, failed=tried.failed | {name})):
            return True
        envelope = _read(queued)
        if envelope is not None and (is_fail_fast(envelope) or (lasting and envelope.HasField("request"))):
            return await self._give_up(queued, self._text(tried, trouble.text))
        return False

    async def _is_here(self, twin: Twin, queued: QueuedEnvelope, tried: Tried) -> bool:
        """Return whether a new envelope would stay here. A connected session gets it, whatever its record lists."""
        if uses_this_relay(twin, self._domains) and not tried.refused & self._domains:
            return True
        envelope = _read(queued)
        return bool(envelope and self._is_connected and await self._is_connected(destination_of(envelope)))

    async def _twin(self, queued: QueuedEnvelope) -> Twin | None:
        envelope = _read(queued)
        if envelope is None:
            return None
        twin_id = envelope.destination.twin
        known = self._lookup.peek(twin_id)
        return await self._lookup.get(twin_id) if isinstance(known, NotCached) else known

    async def _moved(self, queued: QueuedEnvelope, target: str, tried: Tried) -> bool:
        """Append the envelope to the outbox of `target`, and return whether that succeeded.

        The caller removes the original afterwards, so a crash in between duplicates the envelope but never loses it.
        """
        try:
            await self._outboxes.put(target, queued.data, queued.expires_at_s, tried.text(), queued.payers)
        except OutboxFailed:
            return False
        return True

    async def _delivered_here(self, queued: QueuedEnvelope) -> bool:
        envelope = _read(queued)
        assert envelope is not None, "its twin is known"
        left_s = max(1, int(queued.expires_at_s - self._now_s()))
        try:
            await self._deliver_here(destination_of(envelope), queued.data, left_s)
        except MailboxFailed:
            return False
        return True

    def _text(self, tried: Tried, text: str) -> str:
        """Return the error text for the requester of an undeliverable envelope; normally `text`.

        The error is "offline" instead if the destination twin also uses the local relay but was not connected here
        (spec rmb 6.4, step 4). In that case `tried.refused` contains the local relay's name.
        """
        return OFFLINE.text if tried.refused & self._domains else text

    async def _give_up(self, queued: QueuedEnvelope, text: str) -> bool:
        envelope = _read(queued)
        if envelope is not None:
            log_routed(envelope, "refused", text)
            await self._send_error(envelope, text)
        return True


def _read(queued: QueuedEnvelope) -> Envelope | None:
    try:
        return parse_envelope(queued.data)
    except InvalidPayloadData:  # corrupted in Redis, so the requester is unknown
        return None
