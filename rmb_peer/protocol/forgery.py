"""Protection against chosen-message attacks on format 1 signatures (spec sealed 9).

A format 1 signature covers the fields without separators, so the same bytes can be split into another envelope. A reply
echoes the caller's uid and session, and an error may echo its command. These checks detect values that resemble parts
of an envelope. The receiver's checks are in `boundaries`.
"""

import re

from rmb_peer.protocol.names import BUILTIN_PREFIX, COMMAND_CHARS_MAX
from rmb_peer.protocol.pb.envelope_pb2 import Envelope

PLAINTEXT_TAG = "rmb-plaintext"
"""Tag that is added to an unencrypted message whose bytes could contain a ciphertext.

Tags are signed, so an attacker cannot present the message as an encrypted one.
"""

_TIME_DIGITS_MIN = 11
"""Fewest digits that an envelope's timestamp and expiration have together, if it expires after the year 2001.

Shorter digit runs cannot be mistaken for these fields.
"""

_DIGIT_RUN = re.compile(rf"[0-9]{{{_TIME_DIGITS_MIN + 1},}}")
_LETTER = re.compile(r"[A-Za-z]")
_RANDOM_HEX = re.compile(r"[0-9a-f]{32,64}")
_COMMAND_OR_JSON = re.compile(r"[0-9][A-Za-z_][\w-]{0,255}\.[A-Za-z_]|[{\"]")
_SIMPLE_NAME = re.compile(r"[A-Za-z0-9_-]{0,64}")
_TWIN_THEN_COMMAND = re.compile(r"[0-9][^0-9.\s]")
_PRINTABLE = bytes(range(0x20, 0x7F)) + b"\t\n\r"


def contains_header(text: str, signer_twin: int) -> bool:
    """Return whether `text`, if we signed it, could be misread as the signed fields of an envelope from our twin.

    That needs a run of digits that can be a timestamp, an expiration and `signer_twin`, and a letter after it.
    """
    source = str(signer_twin)
    for run in _DIGIT_RUN.finditer(text):
        if run[0].find(source, _TIME_DIGITS_MIN) >= 0:
            return _LETTER.search(text, run.end()) is not None
    return False


def is_safe_to_repeat(uid: str, session: str | None, signer_twin: int) -> bool:
    """Return whether a reply can echo a caller's uid and session id without its signature also fitting a forgery.

    It cannot if they resemble other envelope fields. One random hexadecimal uid in 200 does so by chance, so those are
    always accepted.
    """
    if session and _COMMAND_OR_JSON.search(session):
        return False
    return not contains_header(uid, signer_twin) or _RANDOM_HEX.fullmatch(uid) is not None


def is_simple_session(session: str | None) -> bool:
    """Return whether a session id cannot be misread as a dotted command name, whichever twin id precedes it."""
    return session is None or _SIMPLE_NAME.fullmatch(session) is not None


def without_command(text: str, command: str) -> str:
    """Return an error text with the quoted `command` replaced by '...' if signing it could enable a forgery.

    That is the case if part of the command could be read as a twin id followed by another command.
    """
    shown = command[:COMMAND_CHARS_MAX]
    if not _TWIN_THEN_COMMAND.search(shown):
        return text
    return text.replace(f"'{command}'", "'...'").replace(f"'{shown}'", "'...'")


def tag_plaintext(envelope: Envelope, *, large: bool = False) -> None:
    """Set `PLAINTEXT_TAG` on a message that is sent unencrypted, unless it is printable ASCII.

    A caller could otherwise have a recorded ciphertext echoed, and present the result as an encrypted message. Requests
    from local programs keep their own tags.

    Args:
        envelope: modified in place.
        large: the payload is held outside the envelope, so the tag is set without inspecting it.
    """
    if envelope.HasField("request") and not envelope.request.command.startswith(BUILTIN_PREFIX):
        return
    parts = (envelope.error.message.encode(), envelope.schema.encode(), envelope.plain)
    if large or any(part.translate(None, _PRINTABLE) for part in parts):
        envelope.tags = f"{envelope.tags},{PLAINTEXT_TAG}" if envelope.tags else PLAINTEXT_TAG
