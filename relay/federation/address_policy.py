"""Address policy: the URL of a remote relay, and whether this relay may connect to it. No I/O.

Twin records name relays, and any user can write a record. To prevent server-side request forgery (SSRF), a name must
not make this relay connect to internal hosts (spec rmb 10.9). `check_address` is called again after DNS resolution.
"""

import ssl
from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from relay.directory.addresses import AddressForbidden, effective_address, host_of

if TYPE_CHECKING:
    from relay.directory.border import Border
    from relay.directory.relays import NetworkRelays

LOOPBACK_NAMES = ("localhost", "localhost.localdomain")


class AddressPolicy:
    """The address policy: maps relay names to URLs, and rejects denied names and non-public addresses."""

    def __init__(
        self,
        own: frozenset[str],
        *,
        places: Mapping[str, str] | None = None,
        allow: Iterable[str] = (),
        deny: Iterable[str] = (),
        at_home: bool = False,
        network: "NetworkRelays | None" = None,
        border: "Border | None" = None,
    ) -> None:
        """Set the rules for which other relays this relay may connect to, and at which URLs.

        Args:
            own: the normalised names of this relay.
            places: trusted URL overrides, by relay name.
            allow: patterns of relay names; if any are given, only matching relays are allowed, even at non-public IP
                addresses.
            deny: patterns of forbidden names.
            at_home: this relay is a local test setup (see `is_at_home`) and may connect to relays on loopback.
            network: the relays of a named network. They are allowed at any address, and other relays only by `places`
                or `allow`.
            border: has the relays of that network's partners, under the names of their outboxes.
        """
        self.border = border
        self.network = network
        self._own = own
        self._places = dict(places or {})
        self._allow = tuple(allow)
        self._deny = tuple(deny)
        self._trusted_hosts = {urlsplit(url).hostname for url in self._places.values()}
        self._at_home = at_home

    def url(self, name: str) -> str:
        """Return the URL to which envelopes for a relay are posted (spec rmb 6.8).

        It is the configured override if there is one, otherwise `https://<name>/`, or `http://<name>/` on loopback.

        Args:
            name: the normalised relay name.

        Raises:
            AddressForbidden: the policy forbids connecting to the relay.
        """
        if name in self._own:
            raise AddressForbidden(f"{name} is this relay")
        if _matches(name, self._deny):
            raise AddressForbidden(f"this relay does not speak to {name}")
        if self.border is not None and self.border.is_outbox(name):
            return self._partner_url(self.border, name)
        if name in self._places:
            return self._places[name]
        if self.network is not None:
            if (relay := self.network.named(name)) is not None:
                return f"http{relay.url.removeprefix('ws')}/"
            if not self.is_named(name):
                raise AddressForbidden(f"{name} is not, or no longer, a relay of the network {self.network.network}")
        if self._allow and not _matches(name, self._allow):
            raise AddressForbidden(f"this relay does not speak to {name}")
        host = host_of(name)
        address = _address(host)
        if address is not None:
            self.check_address(name, address)
        elif _is_loopback(name) and not (self._at_home or self._allow):
            raise AddressForbidden(f"{name} is no public relay")
        return f"http://{name}/" if _is_loopback(name) else f"https://{name}/"

    def _partner_url(self, border: "Border", outbox: str) -> str:
        if (relay := border.relay_of(outbox)) is None:
            raise AddressForbidden("the relay is not, or no longer, a relay of a partner")
        if _matches(relay.name, self._deny):
            raise AddressForbidden(f"this relay does not speak to {relay.name}")
        return border.address_of(relay).url(relay.name)

    def is_named(self, name: str) -> bool:
        """Return whether the operator has named a relay as one to forward to."""
        return name in self._places or _matches(name, self._allow)

    def tls(self, name: str) -> ssl.SSLContext | bool:
        """Return the TLS context for a relay whose key the directory pins; otherwise true, for the system's CAs."""
        if self.network is None or (relay := self.network.named(name)) is None:
            return True
        return self.network.tls_of(relay) or True

    def is_trusted(self, name: str) -> bool:
        """Return whether a host, or host and port, may be reached at any address."""
        is_named = host_of(name) in self._trusted_hosts or _matches(name, self._allow)
        return is_named or (self.network is not None and self.network.is_at(name))

    def check_address(self, name: str, address: IPv4Address | IPv6Address) -> None:
        """Check that a resolved address is public, or explicitly allowed.

        Args:
            name: the host, or host and port, to connect to.
            address: the address that `name` resolved to.

        Raises:
            AddressForbidden: it is loopback, private, link-local, multicast, reserved or unspecified, and not allowed.
        """
        if self.is_trusted(name):
            return
        if self._at_home and address.is_loopback and _is_loopback(name):
            return
        effective = effective_address(address)
        if not effective.is_global or effective.is_multicast:
            raise AddressForbidden(f"{name} is at an address that is not public")


def is_at_home(listen_host: str, named: Iterable[str]) -> bool:
    """Return whether a relay is a local test setup. Only such a relay may connect to other relays on loopback.

    If the operator configured host names, one of them must be a loopback name. Otherwise the relay must listen on
    loopback.

    Default names do not count, because a public relay has them too. An untrusted twin record must not make a public
    relay connect to other servers on its machine. The listen address alone is not enough either: a public relay behind
    a reverse proxy listens on loopback.

    Args:
        listen_host: the address that the relay listens on.
        named: the normalised host names that the operator configured for the relay.
    """
    names = tuple(named) or (f"[{listen_host}]" if ":" in listen_host else listen_host,)
    return any(map(_is_loopback, names))


def _matches(name: str, patterns: Iterable[str]) -> bool:
    host = host_of(name)
    return any(fnmatchcase(name, pattern) or fnmatchcase(host, pattern) for pattern in patterns)


def _is_loopback(name: str) -> bool:
    host = host_of(name)
    if host in LOOPBACK_NAMES or host.endswith(".localhost"):  # RFC 6761, 6.3
        return True
    address = _address(host)
    return address is not None and address.is_loopback


def _address(host: str) -> IPv4Address | IPv6Address | None:
    try:
        return ip_address(host)
    except ValueError:
        return None
