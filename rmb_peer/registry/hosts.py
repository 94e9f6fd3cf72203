"""Failover between the hosts of one registry. Usually there is one; a replicated registry has several.

If none responds, other relays may have a copy; see `copies`.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from rmb_peer.registry.copies import CopyOffer, first_success, offers_of
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.registry.http import JsonClient, Reply
from rmb_peer.registry.urls import SHARED_FEED_PREFIX, parse_registry_url
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.network.http_response import TICKET_HEADER
from rmb_peer.runtime.network.relay_trust import current_trust

STRANGER = 401
_TOO_MANY = 429

SEARCH_PAUSE_S = 1.0
"""Seconds to wait before trying to fail over again, after no other replica of the registry was available."""

_LOOKUPS = ("/twins", "/accounts/", "/names/")
_LOG = get_logger("registry")


class _Failing(RegistryUnavailable):
    """A response with a 5xx status, or a 404 that does not come from a registry."""

    def __init__(self, reply: Reply) -> None:
        super().__init__(f"status {reply.status}")
        self.reply = reply


def is_failure(reply: Reply) -> bool:
    """Return whether a response shows that the server is failing, or is not a registry."""
    return reply.status >= 500 or (reply.status == 404 and reply.error is None)


class Host:
    """An HTTP client for one host of a registry. If `terse`, it omits `Accept` headers, and the ticket in a GET."""

    def __init__(
        self,
        url: str,
        credentials: Credentials | None,
        connect_s: float,
        total_s: float,
        *,
        terse: bool = False,
    ) -> None:
        self._terse = terse
        self.url = parse_registry_url(url)
        self.http = JsonClient(self.url.base, connect_s=connect_s, total_s=total_s, terse=terse)
        self._credentials = credentials
        self._needs_credentials = False

    async def request(self, method: str, path: str, **options: Any) -> Reply:
        """Send an HTTP request to this registry host.

        GET requests carry credentials only after the host has rejected a request without them. In a named network
        that includes a 429, because a site and an invitation have rate limits apart from that of their address.
        """
        if self._credentials is None or (method == "GET" and not self._needs_credentials):
            reply = await self.http.request(method, path, **options)
            for_owner = reply.status == 404 and reply.provisional
            is_limited = self._terse and reply.status == _TOO_MANY
            if not (reply.status == STRANGER or for_owner or is_limited) or self._credentials is None:
                return reply
            self._needs_credentials = True
        headers = self._credentials.headers(self.url, int(time.time()))
        if method == "GET" and self._terse and TICKET_HEADER in headers:
            signed = {name: value for name, value in headers.items() if name != TICKET_HEADER}
            if (reply := await self.http.request(method, path, headers=signed, **options)).status != _TOO_MANY:
                return reply
        return await self.http.request(method, path, headers=headers, **options)


class RegistryHosts:
    """An HTTP client for a registry that uses one host until it fails, and then fails over to another replica.

    Attributes:
        feed: the id that the registry last reported for its log of changes. Another host counts as a replica of the
            same registry only if it reports this id.
        offers: functions that each return the URL of a failover candidate.
        is_outdated: returns whether a record from a copy, as JSON, is older than what this client knows.
    """

    def __init__(
        self,
        url: str,
        credentials: Credentials | None,
        connect_s: float,
        total_s: float,
        *,
        is_outdated: Callable[[Any], Awaitable[bool]],
    ) -> None:
        """Create the client; it connects on the first request.

        Raises:
            BadRequest: `url` is not a registry URL.
        """
        self.feed = ""
        self.offers: Sequence[Callable[[], Awaitable[str]]] = ()
        self.is_outdated = is_outdated
        self._copy_offers: Sequence[CopyOffer] = ()
        self._copies: dict[str, Host] = {}
        self._copy_in_use = ""
        self._responds = True
        self._options = (credentials, connect_s, total_s)
        self._first = self._host = Host(url, *self._options)
        self._others: dict[int, Host] = {}
        self._searching = asyncio.Lock()
        self._search_at_s = 0.0
        self._trust = current_trust()

    @property
    def base(self) -> str:
        """The base URL of the registry server to which requests are currently sent."""
        return self._host.url.base

    @property
    def audience(self) -> str:
        """The `host` or `host:port` of the registry in use, which a signed request for a twin id must name."""
        return self._host.url.audience

    def use_copies(self, relays: Sequence[str]) -> None:
        """Use the copies that these relays have of the registry, while it does not respond."""
        self._copy_offers = offers_of(relays, self._first.url.base)

    async def request(self, method: str, path: str, **options: Any) -> Reply:
        """Send an HTTP request to the registry. `options` are those of `JsonClient.request`.

        If it fails, a lookup is served by a copy, and a signed update is passed on by a relay that has one.
        """
        if not self._copy_offers or method == "POST" or not path.startswith(_LOOKUPS):
            return await self.request_without_copies(method, path, **options)
        try:
            if method == "GET":
                attempts = partial(self._successful, path, options), partial(self.read_copy, path, **options)
                return await first_success(*attempts, patient=self._responds)
            return await self.request_without_copies(method, path, **options)
        except _Failing as error:
            return error.reply
        except RegistryUnavailable:
            if method == "PUT":
                with suppress(RegistryUnavailable):
                    passing = [partial(self._pass_on, offer, path, options) for offer in self._copy_offers]
                    return await first_success(*passing)
            raise

    async def request_without_copies(self, method: str, path: str, **options: Any) -> Reply:
        """Send an HTTP request whose response must come from the registry itself."""
        try:
            reply = await self._request(method, path, **options)
        except RegistryUnavailable:
            self._responds = False
            raise
        self._responds = not is_failure(reply)
        return reply

    async def read_copy(self, path: str, **options: Any) -> Reply:
        """Send a GET to the copies of the registry, and return the first response that can be relied on.

        Raises:
            RegistryUnavailable: no copy has the entry, or only an outdated version of it.
        """
        if not self._copy_offers:
            raise RegistryUnavailable(f"no relay has a copy of {self.base}")
        return await first_success(*(partial(self._read_copy, offer, path, options) for offer in self._copy_offers))

    async def _successful(self, path: str, options: dict[str, Any]) -> Reply:
        reply = await self.request_without_copies("GET", path, **options)
        if is_failure(reply):
            raise _Failing(reply)
        self._copy_in_use = ""
        return reply

    async def _read_copy(self, offer: CopyOffer, path: str, options: dict[str, Any]) -> Reply:
        copy = await self._copy_of(offer)
        reply = await copy.request("GET", path, **options)
        body = reply.body if isinstance(reply.body, dict) else {}
        if reply.status != 200 or await self.is_outdated(body.get("twin", body)):
            reason = reply.error or "its record is outdated"
            event(_LOG, logging.DEBUG, "a copy of the registry does not help", copy=copy.url.base, reason=reason)
            raise RegistryUnavailable(reason)
        self._responds = False
        if self._copy_in_use != copy.url.base:
            self._copy_in_use = copy.url.base
            event(_LOG, logging.INFO, "using a copy of the registry", registry=self.base, copy=copy.url.base)
        return reply

    async def _pass_on(self, offer: CopyOffer, path: str, options: dict[str, Any]) -> Reply:
        reply = await (await self._copy_of(offer)).request("PUT", path, **options)
        if reply.status >= 400:  # it may be rejected only because this site's ticket is not passed on
            raise RegistryUnavailable(f"status {reply.status}")
        return reply

    async def _copy_of(self, offer: CopyOffer) -> Host:
        with self._trust.applied():
            url = await offer.url_for(self._first.url.base)
            if not self._copy_offers:
                raise RegistryUnavailable("the registry was closed")
            if url not in self._copies:
                self._copies[url] = Host(url, *self._options)
        return self._copies[url]

    async def _request(self, method: str, path: str, **options: Any) -> Reply:
        """Send a request to the registry, and switch to another replica if the server is unreachable or returns 5xx.

        Only reads are retried at the new server, because a write's signature may be valid only for the failed server.
        """
        host = self._host
        try:
            reply = await host.request(method, path, **options)
        except RegistryUnavailable:
            if not await self._fail_over(host) or method != "GET":
                raise
        else:
            if reply.status < 500 or not await self._fail_over(host) or method != "GET":
                return reply
        return await self._host.request(method, path, **options)

    async def close(self) -> None:
        """Close the connections to all hosts. Idempotent."""
        self.offers = self._copy_offers = ()
        for host in (self._first, *self._others.values(), *self._copies.values()):
            await host.http.close()

    async def _fail_over(self, failed: Host) -> bool:
        """Try to switch from the host `failed` to another replica of the registry; return whether another is now in
        use.
        """
        if not self.feed.startswith(SHARED_FEED_PREFIX):
            return False
        async with self._searching:
            if self._host is failed and time.monotonic() >= self._search_at_s:
                self._host = await self._search() or failed
                if self._host is failed:
                    self._search_at_s = time.monotonic() + SEARCH_PAUSE_S
                else:
                    event(_LOG, logging.INFO, "the registry failed over to another relay", registry=self.base)
        return self._host is not failed

    async def _search(self) -> Host | None:
        """Query the other replicas of this registry concurrently, and return the first usable one, or `None`.

        A replica is usable if it can reach a quorum of the registry's replicas.
        """
        with self._trust.applied():  # the failed request may come from any task
            probes = [asyncio.create_task(self._probe(*offer)) for offer in enumerate(self.offers)]
        try:
            for answer in asyncio.as_completed(probes):
                if (host := await answer) is not None:
                    return host
            return None
        finally:
            await end_tasks(probes)

    async def _probe(self, place: int, offer: Callable[[], Awaitable[str]]) -> Host | None:
        with suppress(RegistryUnavailable, RegistryRefused):
            host = self._others[place] = self._others.get(place) or Host(await offer(), *self._options)
            if host.url.base != self.base:
                body = (await host.request("GET", "/changes", query={"fresh": "1"})).body
                if isinstance(body, dict) and body.get("feed") == self.feed:
                    return host
        return None
