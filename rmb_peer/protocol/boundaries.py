"""Detection of messages in which bytes were shifted between adjacent fields in transit (spec rmb 10.2).

A signature covers the concatenated fields without separators. A relay can therefore move the end of a command into the
content type, or part of a plaintext payload into adjacent fields, without invalidating the signature. The result is
rarely a valid value for the field, which these checks detect.
"""

import re

from rmb_peer.protocol.errors import BadRequest, Displaced
from rmb_peer.protocol.forgery import MEDIA_KINDS, PLAINTEXT_TAG, REPLY_TAG
from rmb_peer.protocol.names import BUILTIN_PREFIX, normalize_relay, split_relays
from rmb_peer.protocol.pb.envelope_pb2 import Envelope

_WORD = r"[\w!#$%&'*+.^`|~-]+"
_MEDIA_TYPE = re.compile(
    rf"({MEDIA_KINDS})/{_WORD}"
    rf"(\s*;\s*{_WORD}=({_WORD}|\"[^\"]*\"))*\s*;?",
    re.ASCII | re.IGNORECASE,
)
"""Pattern for a media type such as `application/json` (RFC 9110, 8.3.1), to validate an envelope's content type.

Only registered top-level types match. The signature covers the fields without separators, so any other prefix could be
the end of the command name, moved here by an attacker.
"""

_ERROR_TEXT = re.compile(r"^[0-9]|\s")
"""Matches a string that starts with a digit or contains whitespace, as an error's code and message would.

It detects a signed error whose text an attacker has moved into the content type field.
"""

_EMPTY_CIPHER_BYTES = 28


def check_boundaries(envelope: Envelope, *, any_schema: bool = False, sealed: bool = False) -> None:
    """Reject a message whose field values suggest that an attacker has moved bytes from one field to the next.

    The signature covers the fields without separators, so it would still be valid.

    Args:
        envelope: an envelope with a valid signature.
        any_schema: accept any string as the content type.
        sealed: the payload is encrypted, so also check that the message was not forged from a signed error or plaintext
            message.

    Raises:
        Displaced: a field is invalid; the error message names the field.
    """
    is_request = envelope.WhichOneof("message") == "request"
    if envelope.schema and is_request and not any_schema and not _MEDIA_TYPE.fullmatch(envelope.schema):
        raise Displaced("its content type (`shm`) is not a media type such as application/json")
    if envelope.federation and not _is_relay_list(envelope.federation):
        raise Displaced("`federation` is not a valid relay name")
    if envelope.relays and not all(map(_is_relay, envelope.relays)):
        raise Displaced("`relays` contains an invalid relay name")
    if is_request and not envelope.request.command.startswith(BUILTIN_PREFIX) and REPLY_TAG in _text_fields(envelope):
        raise Displaced("it is a request, but was signed as a reply")
    if sealed:
        _check_ciphertext(envelope)


def _check_ciphertext(envelope: Envelope) -> None:
    """Raise `Displaced` if an encrypted message seems to be a signed error or plaintext message that was relabelled.

    The signature does not cover the message kind, or whether the payload is in the plaintext or the ciphertext field,
    so it would still be valid after such a change.
    """
    schema = envelope.schema
    if len(envelope.cipher) == _EMPTY_CIPHER_BYTES and _ERROR_TEXT.search(schema) and not _MEDIA_TYPE.fullmatch(schema):
        raise Displaced("its payload is empty and its content type (`shm`) looks like an error message")
    if PLAINTEXT_TAG in _text_fields(envelope):
        raise Displaced("it is encrypted, but was signed as plaintext")


def _text_fields(envelope: Envelope) -> str:
    sessions = envelope.source.connection + envelope.destination.connection
    return envelope.uid + envelope.tags + sessions + envelope.request.command + envelope.schema + envelope.federation


def _is_relay_list(text: str) -> bool:
    names = split_relays(text)
    return bool(names) and all(map(_is_relay, names))


def _is_relay(name: str) -> bool:
    try:
        normalize_relay(name)
    except BadRequest:
        return False
    return name == name.strip()
