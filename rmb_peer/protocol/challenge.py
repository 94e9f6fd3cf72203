"""The challenge: the exact bytes that an envelope's signature covers (spec rmb 2.6).

It is the MD5 digest of the concatenated fields, without lengths or separators. Both choices are weak (spec rmb 10.2)
but required by all existing implementations; DESIGN.md lists the mitigations.
Not covered: the signature itself, the message kind, which payload field is used, unknown fields, and `once`.
"""

import hashlib

from rmb_peer.protocol.pb.envelope_pb2 import Envelope


def challenge_text(envelope: Envelope) -> bytes:
    """Return the concatenation of the envelope's signed fields, in the order of the table in spec rmb 2.6.

    An absent address contributes `0`, as in the Rust gateway. This matters only for unsigned messages.
    """
    return b"".join(_parts(envelope))


def challenge(envelope: Envelope) -> bytes:
    """Return the 16-byte MD5 digest of the envelope's signed fields: the input to the signature scheme."""
    before, payload, after = _parts(envelope)
    digest = hashlib.md5(before, usedforsecurity=False)
    digest.update(payload)  # hashed separately to avoid copying up to 16 MiB
    if after:
        digest.update(after)
    return digest.digest()


def _parts(envelope: Envelope) -> tuple[bytes, bytes, bytes]:
    """Return the signed bytes in three parts: the fields before the payload, the payload, and the fields after it.

    Absent and empty strings both contribute nothing, so field presence need not be checked.
    """
    source = envelope.source
    destination = envelope.destination
    before = (
        f"{envelope.uid}{envelope.tags}{envelope.timestamp}{envelope.expiration}"
        f"{source.twin}{source.connection}{destination.twin}{destination.connection}"
    )
    kind = envelope.WhichOneof("message")
    if kind == "request":
        before += envelope.request.command
    elif kind == "error":
        before += f"{envelope.error.code}{envelope.error.message}"
    before += envelope.schema + envelope.federation
    # At most one payload field is set; the other reads as empty.
    relays = envelope.relays
    return before.encode(), envelope.cipher or envelope.plain, "".join(relays).encode() if relays else b""
