"""Derives from the settings which other relays this one may connect to."""

from typing import TYPE_CHECKING

from relay.federation.address_policy import AddressPolicy, is_at_home
from relay.settings.config import RelayConfig
from rmb_peer.protocol.names import normalize_relay

if TYPE_CHECKING:
    from relay.directory.border import Border
    from relay.directory.relays import NetworkRelays


def address_policy(
    config: RelayConfig, domains: frozenset[str], relays: "NetworkRelays | None", border: "Border | None"
) -> AddressPolicy:
    """Return the policy that maps another relay's name to its URL, and decides whether this relay may connect to it."""
    rules = config.federation
    return AddressPolicy(
        domains,
        places=dict(rules.places),
        allow=rules.allow,
        deny=rules.deny,
        at_home=is_at_home(config.listen_host, map(normalize_relay, config.domains)),
        network=relays,
        border=border,
    )
