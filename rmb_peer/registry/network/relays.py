"""The choice of the relay that a request goes to. Every relay of a network serves its registry."""

import math
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from rmb_peer.protocol.directory.facts import Relay, fact_of
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.registry.copies import first_success
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.discovered import registry_of_relay
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.registry.hosts import STRANGER, Host, RegistryHosts, is_failure
from rmb_peer.registry.http import CONNECT_S_MAX, TOTAL_S_MAX, Reply
from rmb_peer.registry.read_limits import PageBudget, failing_alone
from rmb_peer.registry.urls import http_of_relay, parse_registry_url

AVOID_S = 30.0
"""Seconds for which a relay that has failed is asked after all others."""

_TOO_MANY = 429
_PAGED = ("/changes", "/network/entries")  # the relay decides how many of these requests follow
_NEEDS_PRIMARY = "changes need the network's primary relay, which `rmb-relay promote` replaces if it is lost"


class Address(NamedTuple):
    """A way to reach a relay: its WebSocket URL, and the pin that the directory has for it."""

    url: str
    tls_pin: str | None = None
    is_primary: bool = False


def addresses_of(configured: Sequence[str], directory: Directory, configured_only: bool = False) -> list[Address]:
    """Return the addresses to ask, the primary's first. Those of retired relays are left out.

    A configured URL precedes the directory's for the same relay, since this site may have a route of its own.
    """
    found: list[Address] = []
    names = set(map(relay_of_url, configured))

    def rank(relay: Relay) -> tuple[bool, bool]:
        # Of several primaries, only the configured one knows this site's invitation.
        return not directory.is_primary(relay.key), directory.is_shared and names.isdisjoint(
            (relay.name, *relay.aliases)
        )

    for relay in sorted(directory.relays.values(), key=rank):
        own = [url for url in configured if relay_of_url(url) in (relay.name, *relay.aliases)]
        if configured_only and not own:
            continue
        found += [
            Address(url, relay.tls_pin, directory.is_primary(relay.key)) for url in dict.fromkeys([*own, relay.url])
        ]
    known = {relay_of_url(address.url) for address in found}
    for key in directory.retired:
        if (entry := directory.get(Relay(key, "").place)) and isinstance(retired := fact_of(entry), Relay):
            known.update((retired.name, *retired.aliases))
    return found + [Address(url) for url in configured if relay_of_url(url) not in known]


class NetworkHosts(RegistryHosts):
    """An HTTP client for the relays of a network, which prefers the primary.

    Attributes:
        addresses: see `addresses_of`.
        prepare: is awaited before each request, to load the stored directory.
        find_more: is awaited if no relay responds to a read, and may add relays to the directory.
        referred: is awaited with each rejection and its sender, because a retired relay attaches its successors.
        introduce: is awaited if a relay does not know this site; returns whether the request should be repeated.
    """

    def __init__(
        self,
        relays: Sequence[str],
        directory: Directory,
        credentials: Credentials | None,
        *,
        is_outdated: Callable[[Any], Awaitable[bool]],
        prepare: Callable[[], Awaitable[None]],
        find_more: Callable[[], Awaitable[None]],
        referred: Callable[[Reply, str], Awaitable[object]],
        introduce: Callable[[Address], Awaitable[bool]],
    ) -> None:
        super().__init__(http_of_relay(relays[0]), credentials, CONNECT_S_MAX, TOTAL_S_MAX, is_outdated=is_outdated)
        self.prepare = prepare
        self.find_more = find_more
        self.referred = referred
        self.introduce = introduce
        self._configured = tuple(relays)
        self._directory = directory
        self._clients: dict[tuple[str, ...], Host] = {}
        self._failed_at_s: dict[str, float] = {}
        self._budgets = defaultdict[str, PageBudget](PageBudget)
        self._is_closed = False
        self.addresses = addresses_of(relays, directory)

    @property
    def base(self) -> str:
        return parse_registry_url(http_of_relay(self._preferred_url())).base

    @property
    def audience(self) -> str:
        return relay_of_url(self._preferred_url())

    def follow_directory(self, configured_only: bool = False) -> None:
        """Use the relays and TLS pins that the directory has now. Call it when the channel `all` has changed."""
        self._trust.learn(self._directory.relays.values())
        self.addresses = addresses_of(self._configured, self._directory, configured_only)

    def avoid(self, address: Address) -> None:
        """Ask a relay last for a while, because its response was unusable."""
        self._failed_at_s[address.url] = time.monotonic()

    async def request(self, method: str, path: str, **options: Any) -> Reply:
        """Send a request to the relays in turn, until one gives a response that is final."""
        return (await self.ask(method, path, **options))[1]

    async def request_without_copies(self, method: str, path: str, **options: Any) -> Reply:
        """Send a request to the primary alone, if the directory says which relay that is."""
        await self.prepare()
        primary = [address for address in self._in_order() if address.is_primary]
        return (await self._first_final(primary or self._in_order(), method, path, options))[1]

    async def ask(self, method: str, path: str, **options: Any) -> tuple[Address, Reply]:
        """Like `request`, but also return the relay that has responded."""
        await self.prepare()
        addresses = self._in_order()
        if method == "POST":  # a claim is signed for one relay
            addresses = addresses[:1]
        if method != "GET":
            return await self._first_final(addresses, method, path, options)
        asked: set[Address] = set()
        while True:
            asked.update(addresses)
            try:
                address, reply = await self._first_final(addresses, method, path, options)
            except RegistryUnavailable:
                if not (addresses := await self._others_than(asked)):
                    raise
            else:
                if reply.status != STRANGER or not (addresses := await self._others_than(asked)):
                    return address, reply

    async def _others_than(self, asked: set[Address]) -> list[Address]:
        await self.find_more()
        return [one for one in self.addresses if one not in asked]

    async def request_at(self, address: Address, method: str, path: str, **options: Any) -> Reply:
        """Send a request to one relay."""
        if path in _PAGED:
            options["budget"] = self._budgets[address.url]

        async def send() -> Reply:
            return await (await self._client(address)).request(method, path, **options)

        try:
            with failing_alone(address.url):
                reply = await self._trust.following(relay_of_url(address.url), send)
                if reply.status == STRANGER:
                    await self.referred(reply, address.url)
                if reply.status == STRANGER and method != "POST" and await self.introduce(address):
                    reply = await send()
        except RegistryUnavailable:
            self.avoid(address)
            raise
        if reply.status == STRANGER or (is_failure(reply) and method == "GET"):
            self.avoid(address)
        else:
            self._failed_at_s.pop(address.url, None)
        return reply

    async def close(self) -> None:
        self._is_closed = True
        for host in list(self._clients.values()):
            await host.http.close()

    def _preferred_url(self) -> str:
        return next((address.url for address in self._in_order()), self._configured[0])

    def _in_order(self) -> list[Address]:
        since_s = time.monotonic() - AVOID_S
        return sorted(self.addresses, key=lambda one: max(self._failed_at_s.get(one.url, -math.inf), since_s))

    async def _first_final(
        self, addresses: Sequence[Address], method: str, path: str, options: dict[str, Any]
    ) -> tuple[Address, Reply]:
        """Return the first final response. If there is none, return the most useful of the others."""
        if not addresses:
            raise RegistryUnavailable("all relays that this site knows have left the network: run `rmb-peer join`")
        others: list[tuple[Address, Reply]] = []
        silent: list[Address] = []

        async def attempt(address: Address) -> tuple[Address, Reply]:
            silent.append(address)
            reply = await self.request_at(address, method, path, **options)
            silent.remove(address)
            if not await self._is_final(address, reply, method):
                others.append((address, reply))
                raise RegistryUnavailable(f"status {reply.status}")
            for overtaken in set(silent).intersection(addresses[: addresses.index(address)]):
                self.avoid(overtaken)
            return address, reply

        try:
            return await first_success(*(partial(attempt, one) for one in addresses), patient=method != "GET")
        except RegistryUnavailable as error:
            if others:
                return min(others, key=lambda one: (is_failure(one[1]), one[1].status != 200, one[1].status != 404))
            if method == "GET":
                raise
            raise RegistryUnavailable(f"{error.detail}; {_NEEDS_PRIMARY}") from error.__cause__

    async def _is_final(self, address: Address, reply: Reply, method: str) -> bool:
        """Return whether no other relay need be asked. Any but the primary may lag, and so may any px member."""
        if is_failure(reply) or reply.status == STRANGER:
            return False
        if method != "GET":
            return True
        if reply.status != 200:
            return address.is_primary and reply.status != _TOO_MANY
        body = reply.body if isinstance(reply.body, dict) else {}
        record = body.get("twin", body)
        is_sole_primary = address.is_primary and not self._directory.is_shared
        return is_sole_primary or (record is not None and not await self.is_outdated(record))

    async def _client(self, address: Address) -> Host:
        if (key := (address.url, *self._trust.pins_of(relay_of_url(address.url)))) not in self._clients:
            with self._trust.applied():
                try:  # a reverse proxy may serve the relay under the URL's path
                    has_path = bool(urlsplit(address.url).path.strip("/"))
                    url = await registry_of_relay(address.url) if has_path else http_of_relay(address.url)
                except RegistryRefused as error:
                    raise RegistryUnavailable(error.detail) from None
                self._clients.setdefault(key, Host(url, *self._options, terse=True))
        if self._is_closed:
            raise RegistryUnavailable("the registry was closed")
        return self._clients[key]
