"""Proofs: optional signatures on individual requests that third parties can verify (spec sealed 7)."""

import hashlib

from rmb_peer.protocol.delimited import delimited
from rmb_peer.protocol.envelope import destination_of, source_of
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.signatures import verify


def payload_digest(payload: bytes | bytearray) -> bytes:
    """Return the SHA-256 of a payload, for a request signature that third parties can verify.

    It is a separate function so that it can run in a thread.
    """
    return hashlib.sha256(payload).digest()


def proof_text(request: Envelope, digest: bytes) -> bytes:
    """Return the bytes covered by a request's proof, a signature that third parties can verify.

    They are the request fields that the service sees, the destination, and the payload's hash (`digest`).
    """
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
    """Verify a request's proof, the caller's optional signature that third parties can check.

    Return the destination, public key and signature, which a service must keep to show the proof to others.

    Raises:
        InvalidSignature: this key did not sign this request.
    """
    verify(signature, proof_text(request, payload_digest(payload)), key)
    return {"dst": str(destination_of(request)), "key": key.hex(), "signature": signature.hex()}
