"""Finds waiting envelopes whose signature no receiver would take, so that they go after an hour like unsigned ones.

Signatures are not checked when envelopes come: that costs several times as much as to carry them.
"""

import asyncio
from contextlib import suppress

from rmb_peer.protocol.envelope import Envelope, verify_envelope
from rmb_peer.protocol.errors import InvalidSignature
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.base import RegistryUnavailable
from rmb_peer.registry.lookup import TwinLookup

_PUBLIC_KINDS = (b"e", b"s")
"""How signatures begin that anybody can check. What is sealed in a later format only its receiver can judge."""


async def is_forged(lookup: TwinLookup, envelope: Envelope) -> bool:
    """Whether no key of its source has signed it. In doubt it stays: a registry may be away, or have lost a record."""
    if not envelope.signature.startswith(_PUBLIC_KINDS):
        return False
    try:
        twin = await lookup.get(envelope.source.twin)
    except RegistryUnavailable:
        return False
    return twin is not None and not await asyncio.to_thread(_has_signed, twin, envelope)


def _has_signed(twin: Twin, envelope: Envelope) -> bool:
    for key in (twin.account, *(one.key for one in twin.keys), *(root.account for root in twin.roots)):
        with suppress(InvalidSignature):
            verify_envelope(envelope, key)
            return True
    return False
