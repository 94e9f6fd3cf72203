"""Rules that decide whether the relay stores or rejects an envelope (spec rmb 6.4). They perform no I/O.

This module also defines the reasons for rejecting an envelope or a connection.
"""

from dataclasses import dataclass

from rmb_peer.protocol.address import Address
from rmb_peer.protocol.errors import BadRequest, InvalidPayloadData, MessageTooLarge
from rmb_peer.protocol.lifetime import ttl_s
from rmb_peer.protocol.names import normalize_relay
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.twin import Twin

SESSION_CHARS_MAX = 4096
"""Maximum length of a session id in an address. A session id must fit in a token, which has the same limit."""


@dataclass(frozen=True, slots=True)
class Refusal:
    """The reason for rejecting an envelope or a connection.

    Attributes:
        reason: a short fixed label for metrics.
        text: the message for the requester; part of the protocol where spec rmb 6.3, 6.4 and 6.8 define it.
        code: the error code. It is 0 (spec rmb 6.3), except for rejections that do not exist in rmb.1.
        retry_after_ms: how long the sender should wait before a retry. It is 0 if no wait is needed, and also if a
            retry cannot succeed. Only rmb.2 reports it.
        deferred: the sender keeps the envelope and sends it again; see `routing/deferral`.
    """

    reason: str
    text: str
    code: int = 0
    retry_after_ms: int = 0
    deferred: bool = False


RATE_LIMITED = Refusal("rate_limit", "exceeded rate limits, dropping message")
WRONG_SOURCE = Refusal("wrong_source", "message wrong source")
MISSING_DESTINATION = Refusal("missing_destination", "message with missing destination")
LONG_SESSION = Refusal("long_session", f"session id of the destination has more than {SESSION_CHARS_MAX} characters")
EXPIRED = Refusal("expired", "message has expired")
UNKNOWN_TWIN = Refusal("unknown_twin", "unknown twin destination")
NO_RELAY = Refusal("no_relay", "relay info is not set for this twin")
OFFLINE = Refusal("offline", "destination offline")
SHUTTING_DOWN = Refusal("shutting_down", "relay is shutting down", 503, 2000)
"""The HTTP rejection sent to new clients and to other relays during shutdown. The retry delay is an estimate."""

STORE_FAILED = "store_failed"

NOT_LISTED = "does not use this relay; its relays: "
"""Part of the rejection of another relay's envelope. The relays follow, as the rejecting relay knows the record."""

PROBE_UID = "rmb-presence"
"""The uid of the error with which a relay asks another whether a session is connected there (spec rmb 10.8)."""

RETRY_STORE_MS = 1000
"""Retry delay to suggest when Redis or the registry is unavailable.

It is an estimate of the time that an embedded Redis needs to restart.
"""


RETRY_ROOM_S = 30
"""Retry delay, in seconds, that is suggested to a client rejected because of a session limit.

The value is an estimate: twice the time that the relay needs to detect a dead connection.
"""


def relay_full(sessions_max: int) -> Refusal:
    """Return the rejection of a new connection because the relay already has its maximum of `sessions_max` sessions.

    Both client protocols, rmb.1 and rmb.2, use WebSocket close code 1013 for this rejection.
    """
    text = f"relay is full: {sessions_max} sessions are connected; try again in {RETRY_ROOM_S} s, or another relay"
    return Refusal("relay_full", text, 503, RETRY_ROOM_S * 1000)


def too_many_sessions(twin: int, sessions_max: int) -> Refusal:
    """Return the rejection of a new connection because its twin already has the maximum of `sessions_max` sessions.

    Both client protocols, rmb.1 and rmb.2, use WebSocket close code 1013 for this rejection.
    """
    text = (
        f"twin {twin} has {sessions_max} sessions, the most that are allowed: close one; try again in {RETRY_ROOM_S} s"
    )
    return Refusal("sessions_per_twin", text, 429, RETRY_ROOM_S * 1000)


def no_envelope(text: str) -> Refusal:
    """Return the `Refusal` for a malformed envelope. rmb.1 closes the connection instead (spec rmb 6.3, step 2)."""
    return Refusal("no_envelope", text, InvalidPayloadData.code)


def too_large(message_bytes_max: int) -> Refusal:
    """Return the `Refusal` for an oversized envelope. rmb.1 closes the WebSocket with code 1009 instead."""
    text = f"message is too large: at most {message_bytes_max} bytes are accepted"
    return Refusal("too_large", text, MessageTooLarge.code)


def lookup_failed(text: str) -> Refusal:
    """Return the `Refusal` for a failed registry lookup, with the registry's error text (spec rmb 6.4, step 2)."""
    return Refusal("lookup_failed", text, retry_after_ms=RETRY_STORE_MS)


def store_failed(destination: Address, text: str) -> Refusal:
    """Return the `Refusal` for a failed mailbox append (spec rmb 6.4, step 5)."""
    routed = f"failed to route message to peer '{destination}': {text}"
    return Refusal(STORE_FAILED, routed, retry_after_ms=RETRY_STORE_MS)


def mailbox_full(destination: Address, text: str, retry_after_ms: int) -> Refusal:
    """Return the rejection of an envelope whose destination's mailbox is full (spec rmb 10.5).

    Its error text has the same format as for any other failure to store an envelope (`store_failed`).
    """
    return Refusal("mailbox_full", store_failed(destination, text).text, retry_after_ms=retry_after_ms)


def foreign(twin: Twin) -> Refusal:
    """Return the rejection for a destination twin that uses only other relays.

    It applies when this relay does not forward envelopes to other relays.
    """
    relays = ", ".join(sorted(twin.relays))
    text = f"destination twin {twin.id} uses other relays ({relays}): this relay does not forward to other relays"
    return Refusal("foreign", text)


def refuse_early(envelope: Envelope, destination: Address, now_s: int) -> Refusal | None:
    """Return a `Refusal` for an envelope that is not worth routing; otherwise `None`.

    An envelope is rejected if it has no destination twin, if the destination's session name is too long, or if the
    envelope has expired. Other relay implementations deliver expired envelopes and let the receiver check (spec rmb
    10.13).
    """
    twin, session = destination
    if not twin:
        return MISSING_DESTINATION
    if session is not None and len(session) > SESSION_CHARS_MAX:
        return LONG_SESSION
    return EXPIRED if ttl_s(envelope.timestamp, envelope.expiration, now_s) is None else None


def refuse_absent(twin: Twin | None, domains: frozenset[str], fail_fast: bool) -> Refusal | None:
    """Decide what happens to an envelope whose destination is not connected (spec rmb 6.4, steps 2-5).

    Return the reason for rejecting the envelope, or `None` if it is to be stored in the destination's mailbox.

    Args:
        twin: the destination's record, `None` if it has none.
        domains: the normalised names of this relay.
        fail_fast: whether the sender asked not to store the envelope.
    """
    if twin is None:
        return UNKNOWN_TWIN
    if not twin.relays:
        return NO_RELAY
    if not uses_this_relay(twin, domains):
        return foreign(twin)
    return OFFLINE if fail_fast else None


def no_place(twin: int) -> Refusal:
    """Return the rejection for a destination twin that is not admitted to this relay.

    Such a twin cannot connect, so it could never read its mailbox.
    """
    return Refusal("no_place", f"twin {twin} is not admitted to this relay")


def is_foreign(twin: Twin, domains: frozenset[str]) -> bool:
    """Return whether the twin uses only other relays (spec rmb 6.4, step 3)."""
    return bool(twin.relays) and not uses_this_relay(twin, domains)


def uses_this_relay(twin: Twin, domains: frozenset[str]) -> bool:
    """Return whether this relay is one of the twin's relays."""
    return not domains.isdisjoint(twin.relays) or any(_normal(relay) in domains for relay in twin.relays)


def _normal(relay: str) -> str | None:
    """Return a relay's name in the canonical form used for comparisons, or `None` if the name is invalid.

    Invalid names occur because twin records on tfchain, ThreeFold's blockchain, are not validated.
    """
    try:
        return normalize_relay(relay)
    except BadRequest:
        return None
