"""Determination of a client's IP address: that of its connection, or the one that a trusted proxy reports.

Each proxy appends to `X-Forwarded-For`, so the nearest proxy wrote the last entry, and the client may have forged the
first ones. The list is read from the right for as long as an entry's writer is trusted, like nginx's
`real_ip_recursive`. Without trusted proxies the header is ignored.
"""

import ipaddress
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import lru_cache

IpAddress = ipaddress.IPv4Address | ipaddress.IPv6Address
Network = ipaddress.IPv4Network | ipaddress.IPv6Network

IPV6_SITE_BITS = 64
"""IPv6 addresses that share a prefix of this many bits count as one client for limits.

An ISP's customer commonly has a whole /64 (RFC 6177).
"""

IPV6_BLOCK_BITS = 48

LOOPBACK: tuple[Network, ...] = (ipaddress.ip_network("127.0.0.0/8"), ipaddress.ip_network("::1/128"))

SITES_MAX = 1000
"""Number of client IP addresses whose rate-limit key (the IPv4 address or IPv6 /64) is cached.

The key is needed for every envelope from another relay.
"""

HOPS_MAX = 16
"""Maximum number of `X-Forwarded-For` entries that are read: more than any real chain of proxies."""


def parse_network(text: str) -> Network:
    """Parse an IP address, or a network in CIDR notation.

    Raises:
        ValueError: the text is neither.
    """
    try:
        return ipaddress.ip_network(text.strip())
    except ValueError as error:
        raise ValueError(
            f"{text[:80]!r} is not a network: expected for example 10.0.0.0/8, 192.0.2.7 or fd00::/8 ({error})"
        ) from None


def read_address(text: str) -> IpAddress | None:
    """Parse an IP address, ignoring any port, brackets or zone; return None if invalid. Unwraps IPv4-mapped IPv6."""
    text = text.strip()
    if text.startswith("["):
        text = text[1:].partition("]")[0]
    elif text.count(":") == 1:
        text = text.partition(":")[0]
    try:
        address = ipaddress.ip_address(text.partition("%")[0])
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address


@lru_cache(SITES_MAX)
def site_of(address: str) -> str:
    """Return the rate-limit key of an address: an IPv4 address, the /64 of an IPv6 address, or other text unchanged."""
    ip = read_address(address)
    if ip is None:
        return address
    if ip.version == 6:
        return str(ipaddress.ip_network((ip, IPV6_SITE_BITS), strict=False))
    return str(ip)


@lru_cache(SITES_MAX)
def ipv6_block_of(address: str) -> str | None:
    """Return the /48 of an IPv6 address, the largest common allocation to a subscriber (RFC 6177); else `None`."""
    ip = read_address(address)
    if ip is None or ip.version == 4:
        return None
    return str(ipaddress.ip_network((ip, IPV6_BLOCK_BITS), strict=False))


def within(address: IpAddress | None, networks: Iterable[Network]) -> bool:
    """Return whether an address is in any of the networks."""
    return address is not None and any(address in network for network in networks)


@dataclass(frozen=True, slots=True)
class Client:
    """The origin of an HTTP request.

    Attributes:
        address: an IP address, or whatever peer name the transport reports.
        secure: whether the request used TLS.
        proxied: whether a trusted proxy reported the address.
    """

    address: str
    secure: bool
    proxied: bool


def client_of(
    peer: str, secure: bool, forwarded_for: Sequence[str], forwarded_proto: Sequence[str], trusted: Sequence[Network]
) -> Client:
    """Determine the origin of a request, using the forwarding headers if the peer is a trusted proxy.

    Args:
        peer: remote address of the connection.
        secure: whether the connection itself uses TLS.
        forwarded_for: values of the `X-Forwarded-For` headers, in order.
        forwarded_proto: values of the `X-Forwarded-Proto` headers, in order.
        trusted: networks of the trusted proxies.
    """
    if not within(read_address(peer), trusted):
        return Client(peer, secure, proxied=False)
    protocols = [part.strip().lower() for text in forwarded_proto for part in text.split(",")]
    if protocols:
        secure = protocols[-1] in ("https", "wss")
    hops = [part.strip() for text in forwarded_for for part in text.split(",")]
    farthest = peer
    for hop in reversed(hops[-HOPS_MAX:]):
        address = read_address(hop)
        if address is None:  # a trusted proxy wrote a non-address, such as `unknown`
            break
        farthest = str(address)
        if not within(address, trusted):
            break
    return Client(farthest, secure, proxied=farthest is not peer)
