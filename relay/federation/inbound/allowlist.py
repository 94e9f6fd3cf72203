"""The allowlist of relays that may post without a signature, identified by source address.

`--federation-from NAME` allows the addresses that the name resolves to. `NAME=NETWORK` allows those networks instead,
for relays that post from other addresses than they listen on. An address is weaker authentication than a signature:
every program that can send from it is trusted.
"""

import asyncio
import ipaddress
import logging
import socket
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from urllib.parse import urlsplit

from relay.limits.client_address import IpAddress, Network, read_address
from rmb_peer.runtime.configuration.relay_values import relay_name
from rmb_peer.runtime.logs import event, get_logger

Resolve = Callable[[str], Awaitable[Iterable[str]]]
"""A function that resolves a host to its addresses; it raises `OSError` if there are none or DNS fails."""

RESOLVED_S = 300.0
"""How long DNS results are cached; a common TTL for server records."""

AGAIN_S = 30.0
"""Minimum interval between DNS lookups of the allowlisted relays' names when posts come from an unknown address.

Such a post triggers a lookup because an allowlisted relay may have changed its address.
"""

RESOLVE_S_MAX = 5.0
"""Timeout of a DNS query; the usual default of resolvers."""

_LOG = get_logger("relay.federation")


@dataclass(frozen=True, slots=True)
class Listed:
    """One `--federation-from` entry: a relay that may post without a signature.

    Attributes:
        name: the normalised relay name.
        networks: its source networks; if empty, the addresses that its name resolves to.
    """

    name: str
    networks: tuple[Network, ...] = ()


def parse_listed(text: str) -> Listed:
    """Parse `NAME` or `NAME=NETWORK[,NETWORK...]`; a network is an address or has the form 192.0.2.0/24.

    Raises:
        BadRequest: the name is invalid.
        ValueError: a network is invalid.
    """
    name, equals, networks = text.partition("=")
    return Listed(relay_name(name), tuple(map(_network, networks.split(","))) if equals else ())


async def resolve(host: str) -> list[str]:
    """Resolve a host to its addresses with the system resolver.

    Raises:
        OSError: the host has no address, or DNS fails.
    """
    try:
        found = await asyncio.get_running_loop().getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except UnicodeError as error:  # an invalid DNS label
        raise OSError(str(error)) from error
    return [str(sockaddr[0]) for *_, sockaddr in found]


class ListedRelays:
    """Identifies by IP address the relays that may send envelopes here without signing (`--federation-from`).

    It caches the DNS results for their names.
    """

    def __init__(self, listed: Sequence[Listed], clock: Callable[[], float], find: Resolve = resolve) -> None:
        """Prepare to identify by IP address the relays that need not sign; their names are resolved on first use.

        Args:
            listed: the `--federation-from` entries.
            clock: returns monotonic seconds.
            find: resolves a host to its addresses.
        """
        self._networks = [(relay.name, network) for relay in listed for network in relay.networks]
        self._names = [relay.name for relay in listed if not relay.networks]
        self._clock = clock
        self._find = find
        self._addresses: dict[str, frozenset[IpAddress]] = {}
        self._resolved_at: float | None = None
        self._resolve_lock = asyncio.Lock()

    async def named(self, address: str) -> str | None:
        """Return the name of the allowlisted relay (`--federation-from`) that sends from this IP address, or `None`."""
        ip = read_address(address)
        if ip is None:
            return None
        for name, network in self._networks:
            if ip in network:
                return name
        if not self._names:
            return None
        async with self._resolve_lock:  # one DNS refresh at a time, however many posts arrive
            found = self._by_dns(ip)
            if self._resolved_at is None or self._clock() - self._resolved_at >= (RESOLVED_S if found else AGAIN_S):
                await asyncio.gather(*map(self._refresh, self._names))
                self._resolved_at = self._clock()
                found = self._by_dns(ip)
            return found

    def _by_dns(self, ip: IpAddress) -> str | None:
        return next((name for name in self._names if ip in self._addresses.get(name, ())), None)

    async def _refresh(self, name: str) -> None:
        """Resolve the name of a `--federation-from` relay and cache its IP addresses; on failure, keep the previous
        ones.
        """
        try:
            async with asyncio.timeout(RESOLVE_S_MAX):
                found = await self._find(urlsplit(f"//{name}").hostname or name)
        except OSError as error:  # includes TimeoutError
            text = str(error) or f"no response within {RESOLVE_S_MAX:g} s"
            event(_LOG, logging.WARNING, "cannot resolve a listed relay", relay=name, reason=text)
            return
        self._addresses[name] = frozenset(ip for text in found if (ip := read_address(text)) is not None)


def _network(text: str) -> Network:
    try:
        return ipaddress.ip_network(text.strip())
    except ValueError as error:
        raise ValueError(
            f"{text[:80]!r} is not a network: expected for example 192.0.2.7, 10.0.0.0/8 or fd00::/8 ({error})"
        ) from None
