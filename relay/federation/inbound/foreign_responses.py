"""Judges a response in an unsigned post, if another of the caller's relays may have forwarded the request.

rmb-rs posts a response to any relay in the caller's record, and gives up after a 4xx (spec rmb 6.8). Only one of those
relays has seen the request. The others accept the response if its source twin has signed it. If they cannot verify
that, as in format 2, they respond with 503, so that rmb-rs tries the next relay.
"""

import asyncio
from dataclasses import dataclass

from relay.federation.expected_responses import read_response
from relay.mailboxes.forged import has_signed
from relay.routing_rules import uses_this_relay
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.lookup import TwinLookup


@dataclass(frozen=True, slots=True)
class ForeignResponses:
    """The check of responses for twins that use both this relay, whose names are `domains`, and another."""

    lookup: TwinLookup
    domains: frozenset[str]

    async def accepts(self, body: bytes) -> bool | None:
        """Return whether to accept the envelope in `body`, or `None` if this relay cannot tell."""
        envelope = read_response(body)
        if envelope is None:
            return False
        try:
            caller = await self.lookup.get(envelope.destination.twin)
            if caller is None or len(caller.relays) < 2 or not uses_this_relay(caller, self.domains):
                return False
            source = await self.lookup.get(envelope.source.twin)
        except RegistryUnavailable:
            return None
        if source is not None and await asyncio.to_thread(has_signed, source, envelope):
            return True
        return None
