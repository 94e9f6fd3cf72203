"""Prevents a caller from obtaining a reply whose format 1 signature also fits a forged envelope (spec sealed 9).

A format 1 signature covers the fields without separators, so the same bytes can be split into another envelope. The
caller chooses some of those bytes: a reply echoes its uid and session, and an error may echo its command. The checks
here detect values that resemble parts of an envelope. The receiver's checks are in `boundaries`.
"""

import re

from rmb_peer.protocol.names import BUILTIN_PREFIX, COMMAND_CHARS_MAX
from rmb_peer.protocol.pb.envelope_pb2 import Envelope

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
_TWIN_THEN_COMMAND = re.compile(r"[0-9][^0-9.\s]")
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


def is_simple_session(session: str | None) -> bool:
    """Return whether a session id is absent, or consists of at most 64 ASCII letters, digits, `_` and `-`.

    Signed fields are joined without separators. A simple id has no dots, so it cannot be mistaken for a dotted command
    name in the signed text.
    """
    return session is None or _SIMPLE_NAME.fullmatch(session) is not None


def without_command(text: str, command: str) -> str:
    """Return an error text that is safe to sign: a dangerous quoted `command` is replaced by '...'.

    A command is dangerous if part of it can be read as a twin id followed by another command. Format 1 signs fields
    without separators, so the error's signature could then be reused for a forged message.
    """
    shown = command[:COMMAND_CHARS_MAX]
    if not _TWIN_THEN_COMMAND.search(shown):
        return text
    return text.replace(f"'{command}'", "'...'").replace(f"'{shown}'", "'...'")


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
        envelope.tags = f"{envelope.tags},{PLAINTEXT_TAG}" if envelope.tags else PLAINTEXT_TAG
