"""The rate limit of an invitation, which its holders have besides that of their IP address."""

import asyncio
import math
import time
from collections.abc import Mapping
from contextlib import suppress

from aiohttp import web

from relay.limits.address_rates import AddressRates
from relay.network.invitations import Held, NetworkInvitations, site_digests
from relay.signin.token import ticket_of
from rmb_peer.registry.errors import RegistryUnavailable

REQUESTS_PER_USE = 30
USES_COUNTED = 100
"""Requests a minute for each use of an invitation, and the most uses that count. Joining takes about six."""

REREAD_S = 0.1
"""Minimum seconds between two reads of the invitations, so that invalid tickets cannot load Redis."""


class InvitedRates:
    """One token bucket for each invitation. That of a used one stays, because its last site has yet to finish."""

    def __init__(self, invitations: NetworkInvitations) -> None:
        self._invitations = invitations
        self._rates = AddressRates(REQUESTS_PER_USE * USES_COUNTED)
        self._held: Mapping[str, Held] = {}
        self._read_at_s = -math.inf
        self._reading = asyncio.Lock()

    async def take(self, request: web.Request) -> bool:
        """Count a request against its invitation; return false if it has no valid one, or that is at its limit."""
        if (ticket := ticket_of(request)) is None:
            return False
        async with self._reading:
            if time.monotonic() - self._read_at_s >= REREAD_S:
                with suppress(RegistryUnavailable):  # the request's handler reports it
                    self._held = await self._invitations.held()
                self._read_at_s = time.monotonic()
        terms = next((self._held[one].terms for one in site_digests(ticket) if one in self._held), None)
        if terms is None or terms.is_over(time.time()):
            return False
        cost = USES_COUNTED / min(terms.sites_max or USES_COUNTED, USES_COUNTED)
        return not self._rates.spend(terms.digest, cost, time.monotonic())
