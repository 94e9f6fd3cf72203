"""Which addresses a partner's relays may have. The partner chooses them, so they are untrusted. No I/O."""

import ssl
from functools import cached_property
from ipaddress import IPv4Address, IPv6Address, ip_address
from urllib.parse import urlsplit

from relay.directory.addresses import (
    AddressForbidden,
    check_partner_address,
    check_partner_host,
    effective_address,
    host_of,
)
from relay.directory.application import names_of, without_default_port
from rmb_peer.protocol.directory.partner_facts import Partner, PartnerRelay
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.runtime.network.relay_trust import RelayTrust

_PRIVATE_DOMAINS = ("localhost", "localdomain", "local", "internal", "lan")


class PartnerAddresses:
    """The policy for the addresses of partners' relays. What the operator allows for other relays does not apply."""

    def __init__(self, is_private: bool) -> None:
        self.is_private = is_private

    def is_trusted(self, name: str) -> bool:
        """Return false: some addresses are forbidden for every partner."""
        return False

    def check_address(self, name: str, address: IPv4Address | IPv6Address) -> None:
        """See `check_partner_address`."""
        check_partner_address(name, address, is_private=self.is_private)


class PartnerAddress(PartnerAddresses):
    """The policy for one relay of a partner, with its URL and TLS pin."""

    def __init__(self, relay: PartnerRelay, is_private: bool) -> None:
        super().__init__(is_private)
        self.relay = relay
        self._is_secure = urlsplit(relay.url).scheme == "wss"

    @cached_property
    def trust(self) -> RelayTrust:
        """The relay's TLS pin, if it has one."""
        relay = self.relay
        return RelayTrust([f"{relay.name}={relay.tls_pin}"] if relay.tls_pin and self._is_secure else [])

    @cached_property
    def _tls(self) -> ssl.SSLContext | None:
        parts = urlsplit(self.relay.url)
        return self.trust.tls_for(parts.hostname or "", parts.port or 443, secure=self._is_secure)

    def url(self, name: str) -> str:
        """Return the relay's URL for posts. An IP address is checked here, because no resolver sees it."""
        check_partner_host(name, is_private=self.is_private)
        return f"{'https' if self._is_secure else 'http'}://{name}/"

    def tls(self, name: str) -> ssl.SSLContext | bool:
        """Return the TLS context with the relay's pin; without one true, for the system's CAs."""
        return self._tls or True


def looks_private(name: str) -> bool:
    """Return whether an operator can tell from a relay's name that it is private. DNS is not asked: it could lie."""
    host = host_of(name)
    try:
        return not effective_address(ip_address(host)).is_global
    except ValueError:
        return "." not in host or host.rpartition(".")[2] in _PRIVATE_DOMAINS


def check_partner_relay(directory: Directory, partner: Partner, relay: PartnerRelay) -> None:
    """Raise `AddressForbidden` if a relay has a forbidden address, or the name or key of another network's relay."""
    check_partner_host(relay.name, is_private=partner.is_private)
    partners = directory.partners
    taken = [(own.key, name) for own in directory.relays.values() for name in names_of(own)]
    for key, relays in partners.relays.items():
        if key != partner.key and partners.is_active(key):
            taken += [(other.key, other.name) for other in relays.values() if not other.is_retired]
    wanted = without_default_port(relay.name)
    if any(key == relay.key or without_default_port(name) == wanted for key, name in taken):
        raise AddressForbidden(f"{relay.name} has the name or key of a relay of another network")
