"""Detects stored envelopes with an invalid signature, so that they expire after an hour like unsigned ones.

Signatures are not verified on arrival, because that costs several times as much as routing the envelope.
"""

import asyncio
from contextlib import suppress

from rmb_peer.protocol.envelope import verify_envelope
from rmb_peer.protocol.errors import InvalidSignature
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.lookup import TwinLookup

_PUBLIC_KINDS = (b"e", b"s")
"""The one-byte prefixes that mark a signature as verifiable by anyone with the sender's public key.

Signatures in later encryption formats start differently, and only the envelope's receiver can verify them.
"""


async def is_forged(lookup: TwinLookup, envelope: Envelope) -> bool:
    """Return whether the envelope's signature matches no key of its source twin.

    Return false if in doubt: the registry may be unavailable, or may have lost the record.
    """
    if not envelope.signature.startswith(_PUBLIC_KINDS):
        return False
    try:
        twin = await lookup.get(envelope.source.twin)
    except RegistryUnavailable:
        return False
    return twin is not None and not await asyncio.to_thread(has_signed, twin, envelope)


def has_signed(twin: Twin, envelope: Envelope) -> bool:
    """Return whether one of the twin's keys verifies the envelope's signature."""
    for key in (twin.account, *(working.key for working in twin.keys), *(root.account for root in twin.roots)):
        with suppress(InvalidSignature):
            verify_envelope(envelope, key)
            return True
    return False
