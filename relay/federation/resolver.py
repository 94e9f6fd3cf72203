"""A DNS resolver for other relays that drops addresses forbidden by the address policy (spec rmb 10.9).

It has its own thread pool: untrusted users choose these names, and an unresponsive name server must not delay the
process's other lookups.
"""

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Protocol

from aiohttp.abc import AbstractResolver, ResolveResult

from relay.directory.addresses import AddressForbidden

THREADS = 32
"""Maximum number of concurrent DNS lookups of other relays' names.

At most one lookup runs per remote relay, and a failed lookup is retried only after a backoff.
"""


class AddressCheck(Protocol):
    """The part of an address policy that a resolver asks."""

    def check_address(self, name: str, address: IPv4Address | IPv6Address) -> None:
        """Raise `AddressForbidden` unless `name` may be reached at `address`."""

    def is_trusted(self, name: str) -> bool:
        """Return whether `name` may be reached at any address."""


class CheckedResolver(AbstractResolver):
    """A DNS resolver for aiohttp that omits IP addresses that this relay must not connect to, such as internal ones."""

    def __init__(self, places: AddressCheck) -> None:
        self._places = places
        self._threads = ThreadPoolExecutor(THREADS, "relay-names")

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[ResolveResult]:
        """Resolve a host, and return the addresses that the address policy allows.

        Raises:
            AddressForbidden: all of its addresses are forbidden.
            OSError: it has no address.
        """
        ask = partial(socket.getaddrinfo, host, port, family=family, type=socket.SOCK_STREAM)
        try:
            found = await asyncio.get_running_loop().run_in_executor(self._threads, ask)
        except UnicodeError:
            raise OSError(f"{host} is not a valid host name") from None
        permitted: list[ResolveResult] = []
        refused: AddressForbidden | None = None
        for kind, _, protocol, _, address in found:
            try:
                self._places.check_address(f"{host}:{port}", ip_address(address[0]))
            except AddressForbidden as error:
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

    def is_trusted(self, host: str, port: int) -> bool:
        """Return whether the address policy allows a host at any address, so that a proxy may resolve it."""
        return self._places.is_trusted(f"{host}:{port}")

    async def close(self) -> None:
        """Shut down the resolver threads without waiting for pending lookups."""
        self._threads.shutdown(wait=False, cancel_futures=True)
