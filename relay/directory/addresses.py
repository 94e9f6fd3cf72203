"""Which addresses a relay may state as its own. One of this network is checked like a private partner's. No I/O."""

import re
from ipaddress import IPv4Address, IPv6Address, ip_address
from urllib.parse import urlsplit

from rmb_peer.protocol.errors import LocalError

_METADATA = frozenset(map(ip_address, ("100.100.100.200", "168.63.129.16", "192.0.0.192", "fd00:ec2::254")))
"""The addresses of clouds' metadata services that are not link-local."""

_NUMBER = re.compile(r"[0-9]+|0x[0-9a-f]*")
_LABEL_CHARS_MAX = 63  # RFC 1035


class AddressForbidden(LocalError):
    """The address policy forbids connecting to a relay. The message is safe to send to a remote requester."""


def host_of(name: str) -> str:
    """Return the host part of a relay name, without IPv6 brackets."""
    return urlsplit(f"//{name}").hostname or ""


def effective_address(address: IPv4Address | IPv6Address) -> IPv4Address | IPv6Address:
    """Return the IPv4 address embedded in a mapped, NAT64 (RFC 6052) or 6to4 (RFC 3056) address, if any."""
    if isinstance(address, IPv4Address):
        return address
    if address.ipv4_mapped is not None:
        return address.ipv4_mapped
    if address.sixtofour is not None:
        return address.sixtofour
    if int(address) >> 32 == 0x64FF9B << 64:
        return IPv4Address(int(address) & 0xFFFFFFFF)
    return address


def check_partner_address(name: str, address: IPv4Address | IPv6Address, *, is_private: bool) -> None:
    """Raise `AddressForbidden` unless a partner's relay may be at an address. See `Partner.is_private`."""
    address = effective_address(address)
    if address.is_link_local or address.is_multicast or address.is_unspecified or address in _METADATA:
        raise AddressForbidden(f"{name} is at an address that no relay may have")
    if not (address.is_global or is_private):
        raise AddressForbidden(
            f"{name} is at an address that is not public: both `partner invite` and `partner join` need --private"
        )


def check_partner_host(name: str, *, is_private: bool) -> None:
    """Like `check_partner_address`, for a relay's name. The addresses of a domain are checked when it is resolved."""
    host = host_of(name)
    try:
        address = ip_address(host)
    except ValueError:
        if max(map(len, host.split("."))) > _LABEL_CHARS_MAX:
            raise AddressForbidden(f"{name} has more than {_LABEL_CHARS_MAX} characters between two dots") from None
        last = host.rpartition(".")[2]
        if _NUMBER.fullmatch(last):  # such as 127.1, which an HTTP client does not pass to its resolver
            raise AddressForbidden(f"{name} is neither a domain nor an IP address in the usual form") from None
        if last != "localhost":
            return
        address = ip_address("127.0.0.1")
    check_partner_address(name, address, is_private=is_private)
