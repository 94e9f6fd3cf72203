"""Validation and delivery of an envelope posted by another relay (spec rmb 6.8).

The destination must use this relay, and only errors may lack a twin's signature, even from an authenticated relay.
Other gateway implementations treat an unsigned request as coming from their relay, so delivering one would let anyone
on the Internet call any service (spec rmb 10.1).
"""

from relay.federation.inbound.admission import ACCEPTED, PostAnswer, answer_of, bad_request
from relay.limits.senders import Via
from relay.log_lines import log_routed
from relay.mailboxes.base import MailboxFailed
from relay.routing.exchange import Exchange
from relay.routing_rules import (
    NOT_LISTED,
    OFFLINE,
    PROBE_UID,
    SHUTTING_DOWN,
    UNKNOWN_TWIN,
    WRONG_SOURCE,
    Refusal,
    no_place,
    refuse_early,
    uses_this_relay,
)
from rmb_peer.protocol.envelope import destination_of, is_fail_fast, parse_envelope, source_of
from rmb_peer.protocol.errors import InvalidPayloadData
from rmb_peer.protocol.lifetime import envelope_ttl_s
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.signatures import SIGNATURE_BYTES
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.errors import RegistryUnavailable


async def accept_post(data: bytes, exchange: Exchange, via: Via | None = None) -> PostAnswer:
    """Validate an envelope that another relay sent by HTTP POST, deliver it locally, and return the HTTP response.

    Args:
        data: the body of the post.
        exchange: the components that route envelopes, such as mailbox delivery, twin lookup and metrics.
        via: the posting relay.
    """
    try:
        envelope = parse_envelope(data)
    except InvalidPayloadData as error:
        exchange.metrics.refusals["no_envelope"] += 1
        return bad_request(str(error))
    refusal = (
        _refuse_guest(envelope, exchange, via)
        or refuse_source(envelope, exchange)
        or refuse_early(envelope, destination_of(envelope), int(exchange.now_s()))
    )
    if refusal is None:
        refusal = await _refuse_absent(envelope, exchange)
    if envelope.uid == PROBE_UID and not envelope.source.twin and refusal in (None, OFFLINE):
        return PostAnswer(404, OFFLINE.text) if refusal else ACCEPTED
    if refusal is not None:
        exchange.metrics.refusals[refusal.reason] += 1
        log_routed(envelope, "refused", refusal.text)
        if refusal is SHUTTING_DOWN:
            return answer_of(refusal)
        return PostAnswer(404, refusal.text) if refusal is OFFLINE else bad_request(refusal.text)
    return await _store(envelope, data, exchange, via)


def _refuse_guest(envelope: Envelope, exchange: Exchange, via: Via | None) -> Refusal | None:
    border = exchange.border
    if border is None or envelope.source.twin not in border.guests:
        return None
    return border.refuse_inbound(envelope) if via is not None and via.is_own else WRONG_SOURCE


def refuse_source(envelope: Envelope, exchange: Exchange) -> Refusal | None:
    """Return a rejection for an envelope that is unsigned, or from a twin that the registry has excluded."""
    if exchange.admission.is_shut_out(twin := envelope.source.twin, elsewhere=True):
        return Refusal("not_admitted", f"source twin {twin} is suspended or deleted in the registry")
    return refuse_unsigned(envelope)


def refuse_unsigned(envelope: Envelope) -> Refusal | None:
    """Return a rejection for an envelope without a twin's signature, otherwise `None` (spec rmb 10.1).

    Error envelopes need no signature.
    """
    signed = source_of(envelope).twin != 0 and len(envelope.signature) == SIGNATURE_BYTES
    if signed or envelope.WhichOneof("message") == "error":
        return None
    return Refusal("unsigned", "only errors may come without a source twin and its signature")


async def _refuse_absent(envelope: Envelope, exchange: Exchange) -> Refusal | None:
    destination = destination_of(envelope)
    if await exchange.delivery.connected_anywhere(destination):
        return None
    if is_fail_fast(envelope):
        return SHUTTING_DOWN if destination in exchange.delivery.gone else OFFLINE
    try:
        refusal = refuse_foreign(await exchange.lookup.get(destination.twin), exchange)
    except RegistryUnavailable:
        refusal = None  # the twin may use this relay; a short registry outage must not lose the envelope
    return SHUTTING_DOWN if refusal is None and exchange.delivery.draining else refusal


def refuse_foreign(twin: Twin | None, exchange: Exchange) -> Refusal | None:
    """Return a rejection unless the destination twin uses this relay and may have a mailbox here.

    Args:
        twin: the destination's record, `None` if it has none.
        exchange: provides this relay's names and its admission rules.
    """
    if twin is None or (exchange.border is not None and twin.id in exchange.border.guests):
        return UNKNOWN_TWIN  # no client could ever fetch it (spec rmb 10.5)
    if uses_this_relay(twin, exchange.domains):
        return None if exchange.admission.has_place(twin.id) else no_place(twin.id)
    relays = ", ".join(sorted(twin.relays)) or "none"
    return Refusal("not_ours", f"destination twin {twin.id} {NOT_LISTED}{relays}")


async def _store(envelope: Envelope, data: bytes, exchange: Exchange, via: Via | None) -> PostAnswer:
    destination = destination_of(envelope)
    connected = exchange.delivery.connected(destination)
    lifetime_s = envelope_ttl_s(envelope, int(exchange.now_s())) or 0
    try:
        await exchange.delivery.deliver(destination, data, lifetime_s, via)
    except MailboxFailed as error:
        log_routed(envelope, "refused", str(error))
        return PostAnswer(500, f"switch error: {error}")
    log_routed(envelope, "session" if connected else "mailbox")
    return ACCEPTED
