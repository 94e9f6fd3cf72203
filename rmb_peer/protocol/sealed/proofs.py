"""Signatures of single requests, for senders who want third parties to be convinced (spec sealed 7)."""

import hashlib

from rmb_peer.protocol.delimited import delimited
from rmb_peer.protocol.envelope import Envelope, destination_of, source_of
from rmb_peer.protocol.signatures import verify


def payload_digest(payload: bytes | bytearray) -> bytes:
    """What stands for the payload; by itself for a thread."""
    return hashlib.sha256(payload).digest()


def proof_text(request: Envelope, digest: bytes) -> bytes:
    """What is signed of a request in clear: all that its service sees, and for whom it is."""
    return delimited(
        "rmb-proof-1",
        request.uid,
        str(source_of(request)),
        str(destination_of(request)),
        request.timestamp,
        request.expiration,
        request.request.command,
        request.schema,
        request.tags,
        digest,
    )


def check_proof(request: Envelope, payload: bytes, signature: bytes, key: bytes) -> dict[str, str]:
    """What a service keeps beside the request, to show it to others.

    Raises:
        InvalidSignature: this key has not signed this request.
    """
    verify(signature, proof_text(request, payload_digest(payload)), key)
    return {"dst": str(destination_of(request)), "key": key.hex(), "signature": signature.hex()}
