"""Prevents a caller from obtaining a reply whose format 1 signature also fits a forged envelope (spec sealed 9).

A format 1 signature covers the fields without separators, so the same bytes can be split into another envelope. The
caller chooses some of those bytes: a reply echoes its uid and session, and an error or a payload may quote anything.
`make_safe_to_sign` checks every envelope before it is signed. The receiver's checks are in `boundaries`.
"""

import re
from collections.abc import Iterator

from rmb_peer.protocol.errors import UnsafeRequest, UnsafeResponse, UnsafeToSign
from rmb_peer.protocol.names import BUILTIN_PREFIX, HTTP_SCHEMA
from rmb_peer.protocol.pb.envelope_pb2 import Envelope

MEDIA_KINDS = "application|audio|font|haptics|image|message|model|multipart|text|video"
"""The registered top-level media types, as alternatives of a regular expression."""

REPLY_TAG = "rmb-signed-reply"
"""Envelope tag for a reply or a built-in request in whose signed text a word follows a digit.

The tag precedes that text, so it is part of every request forged from it. A gateway rejects such a request.
"""

PLAINTEXT_TAG = "rmb-plaintext"
"""Envelope tag that marks a message as unencrypted, added if its payload could be mistaken for a ciphertext.

The signature covers the tags, so an attacker cannot pass the signed message off as an encrypted one.
"""

_TIME_DIGITS_MIN = 11
"""Minimum number of consecutive digits that could be mistaken for an envelope's timestamp and expiration.

Together, these two fields have at least this many digits in any envelope that expires after the year 2001. A shorter
run of digits in signed text is therefore useless for a forgery.
"""

_DIGIT_RUN = re.compile(rf"[0-9]{{{_TIME_DIGITS_MIN + 1},}}")
_LETTER = re.compile(r"[A-Za-z]")
_RANDOM_HEX = re.compile(r"[0-9a-f]{32,64}")
_COMMAND_OR_JSON = re.compile(r"[0-9][A-Za-z_][\w-]{0,255}\.[A-Za-z_]|[{\"]")
_SIMPLE_NAME = re.compile(r"[A-Za-z0-9_-]{0,64}")
_DIGITS_THEN_NAME = re.compile(r"(?<![0-9])[0-9]++(?P<name>[^\W0-9][\w.:/-]*+)")
_DOTTED = re.compile(r"\.[^\W0-9]")
_LETTERS = re.compile(r"[^\W0-9]+")
_NO_WORD = re.compile(r"x?[a-fA-F]+|.|[mnu]s|[kKMGT]i?B")
"""Letters that often follow a digit and are not taken for a command: hexadecimal digits, single letters and units."""

_SEPARATE_AFTER = re.compile(rf"[0-9]{{1,{_TIME_DIGITS_MIN - 1}}}(?=\w)")
_FIXED_ERROR = re.compile(r"(command|envelope|invalid|queue|sender|the|too|twin|unknown) |other: ")
"""The first words of a gateway's own errors. They follow the digits of the error code, but no caller chose them."""

_FORWARDING = (BUILTIN_PREFIX, "bridge.")
_MEDIA_KIND = re.compile(rf"^({MEDIA_KINDS})/")
_PRINTABLE = bytes(range(0x20, 0x7F)) + b"\t\n\r"


def contains_header(text: str, signer_twin: int) -> bool:
    """Return whether signing `text` would let an attacker pass part of it off as an envelope from `signer_twin`.

    Format 1 signs fields without separators. The attack therefore needs only a run of digits that can be read as a
    timestamp, an expiration and `signer_twin`, and a letter after it.
    """
    source = str(signer_twin)
    for run in _DIGIT_RUN.finditer(text):
        if run[0].find(source, _TIME_DIGITS_MIN) >= 0:
            return _LETTER.search(text, run.end()) is not None
    return False


def is_safe_to_repeat(uid: str, session: str | None, signer_twin: int) -> bool:
    """Return whether it is safe to sign a reply that echoes the caller's uid and session id.

    Format 1 signs fields without separators. Values that resemble other envelope fields could therefore make the
    signature valid for a forged message too.

    Random hexadecimal uids are exempt from the check. Otherwise one in 200 would be rejected for a chance resemblance.
    """
    if session and _COMMAND_OR_JSON.search(session):
        return False
    return not contains_header(uid, signer_twin) or _RANDOM_HEX.fullmatch(uid) is not None


def safe_uid(prefix: str, random: bytes) -> str:
    """Return a uid that `is_safe_to_repeat` always accepts, because its runs of digits are short."""
    return prefix + random.hex("-", 4)


def is_simple_session(session: str | None) -> bool:
    """Return whether a session id is absent, or consists of at most 64 ASCII letters, digits, `_` and `-`.

    Signed fields are joined without separators. A simple id has no dots, so it cannot be mistaken for a dotted command
    name in the signed text.
    """
    return session is None or _SIMPLE_NAME.fullmatch(session) is not None


def make_safe_to_sign(
    envelope: Envelope, *, encrypted: bool, large: bytes | bytearray | None = None, trusted: bool = False
) -> None:
    """Check the complete text that a format 1 signature will cover, and change the envelope where that makes it safe.

    Each digit in that text could be read as the end of a destination, and a name directly after it as a command. So an
    error message gets a space there. Other fields cannot be changed: a dotted name in them is rejected, and any other
    word causes the tag `REPLY_TAG`.

    A local program chooses the text of its requests, so they are rejected only if they spell a complete header and a
    name. Those of bridges and of the HTTP proxy repeat remote text, such as a redirect, and are checked like replies.

    Args:
        envelope: with its source, and a plaintext payload; modified in place.
        encrypted: the payload will be encrypted, so its plaintext is not signed.
        large: the payload, if it is held outside the envelope.
        trusted: the operator trusts the receiver, so only its uid can cause a rejection.

    Raises:
        UnsafeToSign: the signature would also fit a request in the sender's name.
    """
    is_request = envelope.HasField("request")
    signer_twin = envelope.source.twin
    to = envelope.destination
    is_builtin = envelope.request.command.startswith(BUILTIN_PREFIX)
    if is_request and encrypted and not is_builtin:
        return
    if not is_request and not is_safe_to_repeat(envelope.uid, None if trusted else to.connection, signer_twin):
        raise UnsafeToSign
    text = _address_text(to.twin, to.connection)
    if is_request:
        text += " "  # its own command
    elif envelope.HasField("error"):
        error = envelope.error
        error.message = _separated(error.message)
        text += f"{error.code} {error.message}" if _FIXED_ERROR.match(error.message) else f"{error.code}{error.message}"
    text += _MEDIA_KIND.sub(" ", envelope.schema)
    if not encrypted:
        text += _text_prefix(envelope.plain if large is None else large)
        tag_plaintext(envelope, large=large is not None)
    is_remote = not is_request or envelope.request.command.startswith(_FORWARDING) or envelope.schema == HTTP_SCHEMA
    spells_word = False
    for name in _names(text):
        if not trusted and ((is_remote and _DOTTED.search(name["name"])) or contains_header(name[0], signer_twin)):
            raise UnsafeRequest if is_request else UnsafeResponse if envelope.HasField("response") else UnsafeToSign
        spells_word = True
    if spells_word and (is_builtin or not is_request):
        _add_tag(envelope, REPLY_TAG)


def continues_twin_id(twin: int, session: str | None) -> bool:
    """Return whether a session id can be read as a dotted command for another twin, whose id is the end of `twin`."""
    return bool(session) and any(_DOTTED.search(name["name"]) for name in _names(_address_text(twin, session or "")))


def _address_text(twin: int, session: str) -> str:
    """Return an address as it is signed. A one-digit twin id is left out, because no other id is the end of it."""
    return f"{twin}{session}" if twin > 9 else session


def _names(text: str) -> Iterator[re.Match[str]]:
    """Yield each run of digits in `text` that is directly followed by a possible command."""
    return (match for match in _DIGITS_THEN_NAME.finditer(text) if _is_command(match["name"]))


def _is_command(name: str) -> bool:
    return _DOTTED.search(name) is not None or not all(map(_NO_WORD.fullmatch, _LETTERS.findall(name)))


def _separated(message: str) -> str:
    """Return an error message in which no possible command directly follows a digit, or the error code."""

    def separate(match: re.Match[str]) -> str:
        return _SEPARATE_AFTER.sub(r"\g<0> ", match[0]) if _is_command(match["name"]) else match[0]

    message = _DIGITS_THEN_NAME.sub(separate, message)
    first = _DIGITS_THEN_NAME.match(f"0{message}")
    return f" {message}" if first and _DOTTED.search(first["name"]) else message


def _text_prefix(payload: bytes | bytearray) -> str:
    """Return a payload up to its first invalid UTF-8. Only that part fits into the text fields of a forged envelope."""
    try:
        return payload.decode()
    except UnicodeDecodeError as error:
        return payload[: error.start].decode()


def _add_tag(envelope: Envelope, tag: str) -> None:
    envelope.tags = f"{envelope.tags},{tag}" if envelope.tags else tag


def tag_plaintext(envelope: Envelope, *, large: bool = False) -> None:
    """Mark an unencrypted message with the signed tag `PLAINTEXT_TAG`, unless its content is printable ASCII.

    Without the tag, an attacker could make a service echo a recorded ciphertext, and present the signed reply as an
    encrypted message. Requests from local programs keep their own tags.

    Args:
        envelope: modified in place.
        large: the payload is held outside the envelope, so the tag is set without inspecting it.
    """
    if envelope.HasField("request") and not envelope.request.command.startswith(BUILTIN_PREFIX):
        return
    parts = (envelope.error.message.encode(), envelope.schema.encode(), envelope.plain)
    if large or any(part.translate(None, _PRINTABLE) for part in parts):
        _add_tag(envelope, PLAINTEXT_TAG)
