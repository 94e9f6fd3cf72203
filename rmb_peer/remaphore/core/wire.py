"""The wire format of a message (spec remaphore 2 and 4): encoding and parsing, without verification."""

import hashlib
import re
from dataclasses import dataclass, replace

from rmb_peer.protocol import base58
from rmb_peer.remaphore.core.rendezvous import UUID_BYTES_MAX
from rmb_peer.remaphore.core.settings import PUBLIC_CHARS_MAX
from rmb_peer.remaphore.core.text import quote, to_text

MESSAGE_BYTES_MAX = 64 * 1024 * 1024
"""Maximum size of a message: the largest payload that a NATS server can be configured for."""

SIGNATURE_CHARS_MAX = 88
"""Maximum length of a signature in base58; 64 bytes take 64 to 88 characters (spec remaphore 2)."""

REPLY_VERB = b"reply"

_INT64_MAX = 2**63 - 1
_TIME = re.compile(rb"([+-]?)([0-9a-fA-F]+)", re.DOTALL)
_HEX_PAIRS = re.compile(rb"(?:[0-9a-fA-F]{2})*")
_SHOWN_CHARS_MAX = 64  # of an untrusted field in an error message


class WireError(ValueError):
    """Received bytes cannot be parsed as a remaphore message."""


@dataclass(frozen=True, slots=True)
class Message:
    """A parsed remaphore message. `sender` and `signature` are empty if their base58 is invalid."""

    sender: bytes
    signature: bytes
    destination: bytes
    time_ns: int
    uuid: bytes
    verb: bytes
    wants_reply: bool
    payload: bytes

    def signed_bytes(self) -> bytes:
        """Return the bytes that the signature covers: all fields except sender and signature, comma-separated."""
        flag = b"Q" if self.wants_reply else b"_"
        time = b"%x" % self.time_ns
        return b",".join((self.destination, time, self.uuid.hex().encode(), self.verb, flag, self.payload))

    def encoded(self) -> bytes:
        """Return the message as the bytes to publish on NATS, in the one encoding that receivers accept."""
        front = f"{base58.encode(self.sender)},{base58.encode(self.signature)},"
        return front.encode() + self.signed_bytes()


def message_hash(encoded: bytes) -> str:
    """Return the hex SHA-256 of an encoded message, which names the NATS subject for its replies (spec remaphore 7)."""
    return hashlib.sha256(encoded).hexdigest()


def name_of_question(encoded: bytes) -> bytes:
    """Return the id by which replies refer to this request: the first 12 bytes of the request's SHA-256.

    Replies carry it in their `uuid` field (spec remaphore 7).
    """
    return bytes.fromhex(message_hash(encoded))[:UUID_BYTES_MAX]


def parse(encoded: bytes) -> Message:
    """Parse wire bytes into a `Message`, without checking its signature or that it re-encodes to the same bytes.

    Raises:
        WireError: the message is too large, lacks fields, or has an invalid time or uuid (spec remaphore 4, steps 1-4).
    """
    front = encoded.split(b",", 2)
    if len(front) != 3 or len(encoded) > MESSAGE_BYTES_MAX:
        raise WireError("message format corrupt")
    rest = front[2].split(b",", 5)
    if len(rest) != 6:
        raise WireError("message format corrupt")
    destination, time, uuid, verb, flag, payload = rest
    time_ns = _parse_time(time)
    return Message(
        destination=destination,
        time_ns=time_ns,
        uuid=_parse_uuid(uuid),
        sender=base58.decode(front[0], PUBLIC_CHARS_MAX),
        signature=base58.decode(front[1], SIGNATURE_CHARS_MAX),
        verb=verb,
        wants_reply=flag == b"Q",
        payload=payload,
    )


def as_reply(message: Message) -> Message:
    """Return a copy of the message with `wants_reply` set to false, the form in which replies are signed."""
    return replace(message, wants_reply=False)


def _parse_time(text: bytes) -> int:
    shown = quote(to_text(text[:_SHOWN_CHARS_MAX]))
    match = _TIME.fullmatch(text)
    if match is None:
        raise WireError(f"strconv.ParseInt: parsing {shown}: invalid syntax")
    sign, digits = match.groups()
    digits = digits.lstrip(b"0") or b"0"
    value = int(digits, 16) if len(digits) <= 16 else _INT64_MAX + 2
    if value > _INT64_MAX + (sign == b"-"):
        raise WireError(f"strconv.ParseInt: parsing {shown}: value out of range")
    return -value if sign == b"-" else value


def _parse_uuid(text: bytes) -> bytes:
    good = _HEX_PAIRS.match(text)
    assert good is not None  # the pattern matches the empty string
    if good.end() == len(text):
        return bytes.fromhex(text.decode("ascii"))
    for byte in text[good.end() :]:
        if byte not in b"0123456789abcdefABCDEF":
            character = chr(byte)
            shown = f" '{character}'" if character.isprintable() else ""
            raise WireError(f"encoding/hex: invalid byte: U+{byte:04X}{shown}")
    raise WireError("encoding/hex: odd length hex string")
