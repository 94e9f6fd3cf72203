"""What a relay's settings leave open to strangers. No I/O."""

from relay.federation.address_policy import is_at_home
from relay.registry.opening import hosts_registry
from relay.settings.config import RelayConfig
from rmb_peer.protocol.names import normalize_relay


def lacks_choice(config: RelayConfig) -> bool:
    """Return whether a relay gives out twin ids, and its operator has not said to whom."""
    return config.network.is_admission_unset and hosts_registry(config)


def is_local(config: RelayConfig) -> bool:
    """Return whether a relay's listen address and all its domains are loopback."""
    host = config.listen_host
    return is_at_home(host, ()) and all(is_at_home(host, [normalize_relay(name)]) for name in config.domains)


def exposures(config: RelayConfig) -> list[str]:
    """Return the warnings for a relay with these settings; none if only its own machine can reach it."""
    if is_local(config):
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
