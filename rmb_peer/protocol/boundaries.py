"""Finds messages whose fields were moved into each other on the way (spec rmb 10.2).

A signature covers the contents of the fields one after another, without marks between them. So a relay can move the end
of a command into the content type, or a piece of a plain payload into the fields beside it, and the signature still
fits. What lands there is seldom what belongs there.
"""

import re

from rmb_peer.protocol.errors import BadRequest, Displaced
from rmb_peer.protocol.forgery import PLAINTEXT_TAG
from rmb_peer.protocol.names import normalize_relay
from rmb_peer.protocol.pb.envelope_pb2 import Envelope

_WORD = r"[\w!#$%&'*+.^`|~-]+"
_MEDIA_TYPE = re.compile(
    rf"(application|audio|font|haptics|image|message|model|multipart|text|video)/{_WORD}"
    rf"(\s*;\s*{_WORD}=({_WORD}|\"[^\"]*\"))*\s*;?",
    re.ASCII | re.IGNORECASE,
)
"""RFC 9110, 8.3.1, with the registered types: another word in front may be the end of a command."""

_ERROR_TEXT = re.compile(r"^[0-9]|\s")
"""An error's code and message, or the end of them."""

_EMPTY_CIPHER_BYTES = 28
_BETWEEN_RELAYS = "_"  # as tfchain writes several (spec rmb 7.2)


def check_boundaries(envelope: Envelope, *, any_schema: bool = False, sealed: bool = False) -> None:
    """Refuse a message with something in a field that does not belong there.

    Args:
        envelope: whose signature fits.
        any_schema: take any text as content type.
        sealed: its payload is encrypted, so the checks for a reused ciphertext apply.

    Raises:
        Displaced: the text names the field.
    """
    is_request = envelope.WhichOneof("message") == "request"
    if envelope.schema and is_request and not any_schema and not _MEDIA_TYPE.fullmatch(envelope.schema):
        raise Displaced("its content type (`shm`) is none, such as application/json")
    if envelope.federation and not all(map(_is_relay, envelope.federation.split(_BETWEEN_RELAYS))):
        raise Displaced("`federation` names no relay")
    if envelope.relays and not all(map(_is_relay, envelope.relays)):
        raise Displaced("`relays` names something else")
    if sealed:
        _check_ciphertext(envelope)


def _check_ciphertext(envelope: Envelope) -> None:
    """Reject an encrypted message that was made from a signed error or from a signed plaintext message."""
    schema = envelope.schema
    if len(envelope.cipher) == _EMPTY_CIPHER_BYTES and _ERROR_TEXT.search(schema) and not _MEDIA_TYPE.fullmatch(schema):
        raise Displaced("its payload is empty and its content type (`shm`) looks like an error message")
    sessions = envelope.source.connection + envelope.destination.connection
    if (
        PLAINTEXT_TAG
        in envelope.uid + envelope.tags + sessions + envelope.request.command + schema + envelope.federation
    ):
        raise Displaced("it is encrypted, but was signed as plaintext")


def _is_relay(name: str) -> bool:
    try:
        normalize_relay(name)
    except BadRequest:
        return False
    return name == name.strip()
