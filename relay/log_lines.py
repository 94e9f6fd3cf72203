"""Log helpers that sanitise envelope and session fields, which untrusted clients control."""

import logging

from rmb_peer.protocol.address import Address
from rmb_peer.protocol.envelope import destination_of, source_of
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.runtime.logs import event, get_logger

UID_CHARS_LOGGED_MAX = 64
"""Maximum characters of an envelope's uid or address that are logged; senders could make them very long."""

_LOG = get_logger("relay")


def log_routed(envelope: Envelope, how: str, reason: str | None = None) -> None:
    """Log at debug level what the relay did with an envelope: `how` is the action, such as "refused", and `reason` its
    cause.
    """
    if not _LOG.isEnabledFor(logging.DEBUG):
        return
    event(
        _LOG,
        logging.DEBUG,
        "routed",
        uid=envelope.uid[:UID_CHARS_LOGGED_MAX],
        source=printable(source_of(envelope)),
        destination=printable(destination_of(envelope)),
        kind=envelope.WhichOneof("message") or "none",
        how=how,
        reason=reason,
    )


def printable(address: Address) -> str:
    """Return an address truncated and escaped for the log; untrusted session ids may be long or contain newlines."""
    text = str(address)[:UID_CHARS_LOGGED_MAX]
    return text if text.isprintable() else ascii(text)
