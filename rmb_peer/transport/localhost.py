"""The addresses of a service. `localhost` means both loopback addresses (RFC 6761), even if /etc/hosts lacks one."""

import asyncio
import socket
from functools import cache

from aiohappyeyeballs import AddrInfoType

_LOOPBACKS = {"127.0.0.1": socket.AF_INET, "::1": socket.AF_INET6}


def is_localhost(host: str) -> bool:
    """Return whether a host name is `localhost` or a name under it."""
    return f".{host}".lower().removesuffix(".").endswith(".localhost")


async def service_addresses(host: str, port: int) -> list[AddrInfoType]:
    """Return the TCP addresses of a host, in the order in which to try them.

    Raises:
        socket.gaierror, UnicodeError: the name cannot be resolved.
    """
    found: list[AddrInfoType] = []
    try:
        found += await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except socket.gaierror:
        if not is_localhost(host):
            raise
    known = {info[4][0] for info in found}
    if is_localhost(host) and known <= _LOOPBACKS.keys():  # otherwise it was given another address on purpose
        found += [
            (family, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (address, port))
            for address, family in _LOOPBACKS.items()
            if address not in known and (family == socket.AF_INET or _has_ipv6())
        ]
    return found


@cache
def _has_ipv6() -> bool:
    """Trying an address that the machine lacks would hide the other one's error."""
    try:
        with socket.socket(socket.AF_INET6) as probe:
            probe.bind(("::1", 0))
    except OSError:
        return False
    return True
