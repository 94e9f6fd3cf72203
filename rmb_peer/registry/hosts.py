"""The hosts of one registry: mostly one; where several relays keep it together, the next is asked when one fails."""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any

from rmb_peer.registry.base import RegistryRefused, RegistryUnavailable
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.http import JsonClient, Reply
from rmb_peer.registry.urls import SHARED_FEED_PREFIX, parse_registry_url
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.tasks import end_tasks

STRANGER = 401

SEARCH_PAUSE_S = 1.0
"""After a search for another host that found none."""

_LOG = get_logger("registry")


class _Host:
    def __init__(self, url: str, credentials: Credentials | None, connect_s: float, total_s: float) -> None:
        self.url = parse_registry_url(url)
        self.http = JsonClient(self.url.base, connect_s=connect_s, total_s=total_s)
        self._credentials = credentials
        self._is_closed_to_strangers = False

    async def request(self, method: str, path: str, **options: Any) -> Reply:
        """Readers say who they are only to a host that has asked for it."""
        if self._credentials is None or (method == "GET" and not self._is_closed_to_strangers):
            reply = await self.http.request(method, path, **options)
            for_owner = reply.status == 404 and reply.provisional
            if not (reply.status == STRANGER or for_owner) or self._credentials is None:
                return reply
            self._is_closed_to_strangers = True
        headers = self._credentials.headers(self.url, int(time.time()))
        return await self.http.request(method, path, headers=headers, **options)


class Hosts:
    """Stays with a host for as long as it answers.

    Attributes:
        feed: the name of the registry's changes, as last heard. Only a host with the same one can stand in.
        offers: each finds the URL of a registry that may be the same.
    """

    def __init__(self, url: str, credentials: Credentials | None, connect_s: float, total_s: float) -> None:
        """Nothing is opened before the first request.

        Raises:
            BadRequest: `url` is not that of a registry.
        """
        self.feed = ""
        self.offers: Sequence[Callable[[], Awaitable[str]]] = ()
        self._options = (credentials, connect_s, total_s)
        self._first = self._host = _Host(url, *self._options)
        self._others: dict[int, _Host] = {}
        self._searching = asyncio.Lock()
        self._search_at_s = 0.0

    @property
    def base(self) -> str:
        """The URL of the host that is asked now."""
        return self._host.url.base

    @property
    def audience(self) -> str:
        """Its name in claims."""
        return self._host.url.audience

    async def request(self, method: str, path: str, **options: Any) -> Reply:
        """As `JsonClient.request`. Only reads are repeated at another host: a write may be made out to this one."""
        host = self._host
        try:
            reply = await host.request(method, path, **options)
        except RegistryUnavailable:
            if not await self._leave(host) or method != "GET":
                raise
        else:
            if reply.status < 500 or not await self._leave(host) or method != "GET":
                return reply
        return await self._host.request(method, path, **options)

    async def close(self) -> None:
        """Close the connections. Closing twice is harmless."""
        self.offers = ()
        for host in (self._first, *self._others.values()):
            await host.http.close()

    async def _leave(self, failed: _Host) -> bool:
        """Whether another host is asked from now on."""
        if not self.feed.startswith(SHARED_FEED_PREFIX):
            return False
        async with self._searching:
            if self._host is failed and time.monotonic() >= self._search_at_s:
                self._host = await self._search() or failed
                if self._host is failed:
                    self._search_at_s = time.monotonic() + SEARCH_PAUSE_S
                else:
                    event(_LOG, logging.INFO, "the registry is asked at another relay", registry=self.base)
        return self._host is not failed

    async def _search(self) -> _Host | None:
        """The first other host that shows this registry, and reaches a majority."""
        asking = [asyncio.create_task(self._stands_in(*offer)) for offer in enumerate(self.offers)]
        try:
            for answer in asyncio.as_completed(asking):
                if (host := await answer) is not None:
                    return host
            return None
        finally:
            await end_tasks(asking)

    async def _stands_in(self, place: int, offer: Callable[[], Awaitable[str]]) -> _Host | None:
        with suppress(RegistryUnavailable, RegistryRefused):
            host = self._others[place] = self._others.get(place) or _Host(await offer(), *self._options)
            if host.url.base != self.base:
                body = (await host.request("GET", "/changes", query={"fresh": "1"})).body
                if isinstance(body, dict) and body.get("feed") == self.feed:
                    return host
        return None
