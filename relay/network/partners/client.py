"""The HTTP client for partners' relays. All partners share its connection pools."""

import time
from functools import lru_cache
from typing import Any

import aiohttp
import orjson

from relay.directory.addresses import AddressForbidden
from relay.directory.partner_addresses import PartnerAddress, PartnerAddresses
from relay.federation.resolver import CheckedResolver
from relay.federation.web_proxy import RelayConnector
from relay.network.connection_errors import why_relay_is_unreachable
from relay.network.partners.extract import PAGE_BYTES_MAX, PARTNERS_PATH
from rmb_peer.protocol.directory.partner_facts import PARTNERS_MAX, PartnerRelay
from rmb_peer.protocol.signatures import Signer
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.http import CONNECT_S_MAX, TOTAL_S_MAX, Reply
from rmb_peer.registry.read_limits import PageBudget, parse_body, read_body
from rmb_peer.registry.session import new_socket
from rmb_peer.registry.urls import http_of_relay, parse_registry_url
from rmb_peer.runtime.display.error_text import without_wire_prefix
from rmb_peer.runtime.network.relay_trust import pinned_context

_address_of = lru_cache(maxsize=4 * PARTNERS_MAX)(PartnerAddress)
"""Keeps each relay's TLS context, because connections are pooled by context."""


class PartnerClient:
    """Posts JSON to partners' relays, at permitted addresses only, with limits on time and size."""

    def __init__(self, signer: Signer | None = None) -> None:
        """Sign each request with the relay's key `signer`."""
        self._credentials = Credentials(signer)
        self._sessions: dict[bool, aiohttp.ClientSession] = {}
        self._resolvers: list[CheckedResolver] = []

    async def post(
        self,
        relay: PartnerRelay,
        path: str,
        body: dict[str, Any],
        *,
        is_private: bool,
        wait_s: float = 0,
        budget: PageBudget | None = None,
    ) -> tuple[Reply, int]:
        """Post to a path under `PARTNERS_PATH`, and return the response and its size. See `Partner.is_private`.

        Raises:
            RegistryUnavailable: the address is forbidden, or the response is late or too long.
        """
        if budget is not None:
            await budget.start_request()
        origin = http_of_relay(relay.url)
        headers = self._credentials.headers(parse_registry_url(origin), int(time.time()))
        options = {"method": "POST", "data": orjson.dumps(body), "headers": headers}
        return await self._request(relay, is_private, PARTNERS_PATH + path, options, wait_s, budget)

    async def get_unverified(
        self, relay: PartnerRelay, path: str, *, is_private: bool, budget: PageBudget | None = None
    ) -> Reply:
        """Request a path without credentials, whichever certificate the server has. Raises like `post`."""
        if budget is not None:
            await budget.start_request()
        options = {"method": "GET", "ssl": pinned_context(relay.name, None), "headers": {"Connection": "close"}}
        return (await self._request(relay, is_private, path, options, 0, budget))[0]

    async def _request(
        self,
        relay: PartnerRelay,
        is_private: bool,
        path: str,
        options: dict[str, Any],
        wait_s: float,
        budget: PageBudget | None,
    ) -> tuple[Reply, int]:
        try:
            address = _address_of(relay, is_private)
            async with self._session(is_private).request(
                url=address.url(relay.name).removesuffix("/") + path,
                **{"ssl": address.tls(relay.name), **options},
                allow_redirects=False,
                timeout=aiohttp.ClientTimeout(total=TOTAL_S_MAX + wait_s, sock_connect=CONNECT_S_MAX),
            ) as response:
                received = await read_body(response, relay.name, PAGE_BYTES_MAX, budget)
        except AddressForbidden as error:
            raise RegistryUnavailable(without_wire_prefix(str(error))) from None
        except TimeoutError:
            raise RegistryUnavailable(f"{relay.name} did not respond in time") from None
        except (aiohttp.ClientError, OSError, UnicodeError) as error:
            raise RegistryUnavailable(f"{relay.name} cannot be reached: {why_relay_is_unreachable(error)}") from None
        return Reply(response.status, parse_body(received, relay.name)), len(received)

    def _session(self, is_private: bool) -> aiohttp.ClientSession:
        if is_private not in self._sessions:
            self._resolvers.append(resolver := CheckedResolver(PartnerAddresses(is_private)))
            self._sessions[is_private] = aiohttp.ClientSession(
                connector=RelayConnector(resolver, limit=0, socket_factory=new_socket),
                cookie_jar=aiohttp.DummyCookieJar(),
                headers={"User-Agent": "rmb-relay", "Content-Type": "application/json", "Accept-Encoding": "identity"},
                auto_decompress=False,
            )
        return self._sessions[is_private]

    async def aclose(self) -> None:
        """Close the connections."""
        for session in self._sessions.values():
            await session.close()
        for resolver in self._resolvers:
            await resolver.close()
