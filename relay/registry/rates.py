"""The rate limits of the registry's REST API."""

import math
from collections.abc import Callable, Collection
from typing import NamedTuple

from aiohttp import web

from relay.limits.address_rates import AddressRates
from relay.limits.client_address import Network, read_address, within
from relay.limits.senders import block_of
from relay.registry.responses import Rejected

MEMBERS_MAX = 100_000
"""Number of a network's members that a process remembers, with their rate limits."""

MEMBER_READS_PER_MINUTE = 6000.0
"""Rate limit for the reads of one site of a named network, in the units of `api.READS_PER_MINUTE`.

Its urgent reads, by which it learns of removals, have a second limit of this size. The network's relays have none.
"""

POSTS_PER_MINUTE = 300.0
"""Maximum requests with directory entries per minute, from one site or else from one IP address."""

_FORGERY_COST = 30
_STRANGERS_PER_MINUTE = 600.0
_REQUEST_COST = 10
_ENTRY_COST = 0.05


class Caller(NamedTuple):
    """A site or relay of a named network that has signed a request with `key`. A relay has no `twin_id`."""

    key: bytes
    twin_id: int | None
    is_retired: bool = False

    @property
    def is_relay(self) -> bool:
        """Whether this is a relay that is still in the network. A removed one has the limits of its IP address."""
        return self.twin_id is None and not self.is_retired


def _site_of(caller: Caller | None) -> int | None:
    return None if caller is None else caller.twin_id


class RegistryRates:
    """Per-address rate limits on registry claims, writes and reads. Exceeding one raises a 429 `Rejected`."""

    def __init__(
        self,
        claims: AddressRates,
        provisional: AddressRates,
        writes: AddressRates,
        reads: AddressRates,
        client_address: Callable[[web.Request], str],
        clock: Callable[[], float],
        uncounted: Collection[Network],
    ) -> None:
        self._claims = claims
        self._provisional = provisional
        self._writes = writes
        self._reads = reads
        self._client_address = client_address
        self._clock = clock
        self._uncounted = uncounted
        self._members = {urgent: AddressRates(MEMBER_READS_PER_MINUTE, 2 * MEMBERS_MAX) for urgent in (False, True)}
        self._posts = AddressRates(POSTS_PER_MINUTE)
        self._strangers = AddressRates(_STRANGERS_PER_MINUTE)

    def claim(self, request: web.Request) -> None:
        """Count a request for a twin id against the rate limit of the client's IP address; raise a 429 if the limit is
        exceeded.
        """
        self._spend(self._claims, self._client_address(request), 1, "claims")

    def provisional(self, request: web.Request) -> str:
        """Rate-limit a request for a twin id that comes without a ticket, and return the client's IP network.

        The limit is relay-wide, and exceeding it raises a 429. If the client's address belongs to no address block, the
        address itself is returned.
        """
        if self._provisional.take("all", self._clock()):
            text = "too many claims without a ticket: try again in 1 s, or use --relay-ticket-file"
            raise Rejected(429, text, {"Retry-After": "1"})
        address = self._client_address(request)
        return block_of(address) or address

    def write(self, request: web.Request) -> None:
        """Count a request to store a twin record against the rate limit of the client's IP address; raise a 429 if the
        limit is exceeded.
        """
        address = self._client_address(request)
        if not within(read_address(address), self._uncounted):
            self._spend(self._writes, address, 1, "records")

    def read(
        self, request: web.Request, records_max: int = 0, *, caller: Caller | None = None, urgent: bool = False
    ) -> None:
        """Charge the client's rate limit for a read of up to `records_max` records; raise a 429 if it is exceeded."""
        if (client := self._client(request, caller)) is not None:
            rates = self._members[urgent] if _site_of(caller) else self._reads
            self._spend(rates, client, _REQUEST_COST + records_max, "requests", caller)

    def read_more(
        self,
        request: web.Request,
        records: int,
        *,
        entries: int = 0,
        caller: Caller | None = None,
        urgent: bool = False,
    ) -> None:
        """Charge the client's rate limit for registry records and directory entries, after they have been read.

        The current request is not rejected, but the client may have to wait before its next request. In a member's
        urgent read, a record costs as little as an entry, so that this wait is about a second at most.
        """
        if (records or entries) and (client := self._client(request, caller)) is not None:
            rates = self._members[urgent] if _site_of(caller) else self._reads
            record_cost = _ENTRY_COST if _site_of(caller) and urgent else 1
            rates.charge(client, records * record_cost + entries * _ENTRY_COST, self._clock())

    def post(self, request: web.Request, caller: Caller | None) -> None:
        """Count a request with directory entries; raise a 429 if the limit is exceeded."""
        if (client := self._client(request, caller)) is not None:
            self._spend(self._posts, client, 1, "entries", caller)

    def forged(self, request: web.Request, caller: Caller | None) -> None:
        """Charge the client for a request with a forged entry."""
        if (client := self._client(request, caller)) is not None:
            self._posts.charge(client, _FORGERY_COST, self._clock())

    def may_identify(self, request: web.Request) -> bool:
        """Return whether to look up a request's key; not if many from its address were unknown."""
        return not self._strangers.spend(self._client_address(request), 0, self._clock())

    def not_identified(self, request: web.Request) -> None:
        """Count a request whose key is that of no site or relay."""
        self._strangers.charge(self._client_address(request), 1, self._clock())

    def _client(self, request: web.Request, caller: Caller | None) -> str | None:
        """Return the name of the client's token bucket; `None` if it has no limit."""
        address = self._client_address(request)
        if within(read_address(address), self._uncounted):
            return None
        if caller is None or caller.is_retired:
            return address
        return None if caller.twin_id is None else f"twin {caller.twin_id}"

    def _spend(self, rates: AddressRates, client: str, cost: int, what: str, caller: Caller | None = None) -> None:
        if wait_s := rates.spend(client, cost, self._clock()):
            seconds = math.ceil(wait_s)
            text = f"too many {what} from your {'site' if _site_of(caller) else 'address'}: try again in {seconds} s"
            raise Rejected(429, text, {"Retry-After": str(seconds)})
