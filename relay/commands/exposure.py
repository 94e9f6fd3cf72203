"""Warnings about what a relay's settings leave open to strangers. No I/O."""

from relay.federation.address_policy import is_at_home
from relay.registry.opening import hosts_registry
from relay.settings.config import RelayConfig
from rmb_peer.protocol.names import normalize_relay


def exposures(config: RelayConfig) -> list[str]:
    """Return the warnings for a relay with these settings; none if only its own machine can reach it."""
    host = config.listen_host
    if is_at_home(host, ()) and all(is_at_home(host, [normalize_relay(name)]) for name in config.domains):
        return []
    if config.network.key and not config.network.is_given:  # it starts closed, or not at all
        return []
    limits = config.limits
    found = []
    is_open = limits.admission == "open"
    if is_open:
        found.append(
            "any twin may connect, and call every command of a gateway that has no `allow` rule: "
            "--admission ticket admits only invited twins"
        )
    if hosts_registry(config) and limits.registry_read == "all":
        remedy = f"{'--admission ticket with ' if is_open else ''}--registry-read members"
        found.append(f"any client can list the twins and their names: {remedy} forbids it")
    return found
