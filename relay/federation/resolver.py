"""Resolves the names of other relays, and leaves out addresses that `Places` refuses (spec rmb 10.9).

It has threads of its own: strangers choose these names, and a name server that does not answer must not delay other
look-ups of this process.
"""

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from ipaddress import ip_address

from aiohttp.abc import AbstractResolver, ResolveResult

from relay.federation.address_policy import PlaceRefused, Places

THREADS = 32
"""Look-ups at once. Each remote relay has one at most, with long pauses when there is no answer."""


class CheckedResolver(AbstractResolver):
    """The system's resolver, without addresses that we must not connect to."""

    def __init__(self, places: Places) -> None:
        """Set up; `places` decides."""
        self._places = places
        self._threads = ThreadPoolExecutor(THREADS, "relay-names")

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[ResolveResult]:
        """All addresses of a host that we may connect to.

        Raises:
            PlaceRefused: it has addresses, but none of these.
            OSError: it has none.
        """
        ask = partial(socket.getaddrinfo, host, port, family=family, type=socket.SOCK_STREAM)
        found = await asyncio.get_running_loop().run_in_executor(self._threads, ask)
        permitted: list[ResolveResult] = []
        refused: PlaceRefused | None = None
        for kind, _, protocol, _, address in found:
            try:
                self._places.check_address(f"{host}:{port}", ip_address(address[0]))
            except PlaceRefused as error:
                refused = error
                continue
            permitted.append(
                ResolveResult(
                    hostname=host,
                    host=str(address[0]),
                    port=port,
                    family=kind,
                    proto=protocol,
                    flags=socket.AI_NUMERICHOST | socket.AI_NUMERICSERV,
                )
            )
        if not permitted:
            raise refused or OSError(f"no address for {host}")
        return permitted

    async def close(self) -> None:
        """End the threads, without waiting for answers."""
        self._threads.shutdown(wait=False, cancel_futures=True)
