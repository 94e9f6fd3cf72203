"""Use of a site's identity, relays, tickets and registry by commands that would otherwise need flags for them."""

from argparse import ArgumentParser, Namespace
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rmb_peer.commands.shared.command_line import add_config_flag
from rmb_peer.commands.shared.secret import SECRET_VARIABLE
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.signatures import KEY_TYPES
from rmb_peer.runtime.configuration.relay_values import relay_url
from rmb_peer.runtime.configuration.setting_values import several, variable
from rmb_peer.runtime.configuration.site_files import named_config, nearby_config

if TYPE_CHECKING:
    from rmb_peer.gateway.configuration.config import GatewayConfig

_IDENTITY = {"mnemonic": SECRET_VARIABLE, "mnemonic_file": None}
_REGISTRY = {"registry": "RMB_REGISTRY", "substrate": "RMB_SUBSTRATE"}
_RELAY = {"relay": "RMB_RELAY"}


def gateway_config(flags: Mapping[str, Any]) -> Path | None:
    """Return the configuration file for a gateway with these flags, by name; None if there is none.

    Without `--config` and `RMB_CONFIG`, a site directory at or in the working directory is used, unless the flags
    describe another gateway: by another relay or registry, or by both an identity and another Redis.

    Raises:
        BadRequest: the file in that directory is invalid.
    """
    if named := named_config(flags.get("config")):
        return named
    redis = flags.get("redis") or variable("RMB_REDIS")
    data = flags.get("data")
    has_own_store = bool(redis or data) and _given(flags, _IDENTITY)
    path, site = _nearby_site(flags, is_optional=has_own_store)
    if site is None or not has_own_store:
        return path
    return path if redis in (None, site.redis) and Path(data or site.data).absolute() == site.data.absolute() else None


def _nearby_site(flags: Mapping[str, Any], *, is_optional: bool = False) -> "tuple[Path | None, GatewayConfig | None]":
    """Return the file and settings of a site directory nearby, unless the flags name another relay or registry.

    An invalid file is ignored if `is_optional`, or if the flags name any relay or registry.
    """
    try:
        if (path := nearby_config()) is None:
            return None, None
        from rmb_peer.gateway.configuration.config import load_site

        site = load_site(path)
    except BadRequest:
        if is_optional or _given(flags, _RELAY | _REGISTRY):
            return None, None
        raise
    return (path, site) if _is_own_relay(flags, site) and _is_own_registry(flags, site) else (None, None)


def _is_own_relay(flags: Mapping[str, Any], site: "GatewayConfig") -> bool:
    try:
        return set(map(relay_url, _values(flags, "relay"))) <= set(site.relay)
    except ValueError:
        return False


def _is_own_registry(flags: Mapping[str, Any], site: "GatewayConfig") -> bool:
    from rmb_peer.registry.urls import http_of_relay

    own = {url.rstrip("/") for url in (*site.registry_urls, *map(http_of_relay, site.relay))}
    return {url.rstrip("/") for name in _REGISTRY for url in _values(flags, name)} <= own


def _values(flags: Mapping[str, Any], name: str) -> tuple[str, ...]:
    """Return the URLs in a flag, or else in its variable."""
    return several(flags.get(name) or variable((_RELAY | _REGISTRY)[name]) or ())


def add_site_defaults(parser: ArgumentParser, *, relays: bool = True) -> None:
    """Add `--config`, and make the site supply the identity, relay and registry flags that are not given.

    `relays` is false for a command whose `--relay` is not a relay to connect to.
    """
    add_config_flag(parser, lambda arguments: _fill(arguments, relays))


def _fill(arguments: Namespace, has_relays: bool) -> None:
    """Set the missing flags from the site, and set `config` to its file; to None if no site applies."""
    flags = vars(arguments)
    given = flags if has_relays else flags | {"relay": None}
    site: GatewayConfig | None
    if named := named_config(arguments.config):
        from rmb_peer.gateway.configuration.config import load_site

        arguments.config, site = named, load_site(named)
    else:
        arguments.config, site = _nearby_site(given, is_optional=_given(flags, _IDENTITY) and not has_relays)
    if site is not None:
        found: dict[str, Any] = {"ca_file": site.ca_file, "key_type": site.key_type}
        flags["relay_pin"] = [*site.relay_pin, *(flags.get("relay_pin") or ())]
        if not _given(flags, _IDENTITY):
            found["mnemonic_file"] = site.mnemonic_file
        if not _given(flags, _REGISTRY):
            found |= {"registry": site.registry, "substrate": list(site.substrate)}
        if has_relays and not _given(flags, _RELAY):
            found |= {"relay": list(site.relay), "is_relay_of_site": True}
        if _is_own_relay(given, site) and not variable("RMB_RELAY_TICKET"):  # no other relay may see the ticket
            found["relay_ticket_file"] = site.relay_ticket_file
        flags.update({name: value for name, value in found.items() if not flags.get(name)})
    flags["key_type"] = flags.get("key_type") or KEY_TYPES[0]


def require_config(arguments: Namespace) -> None:
    """Set `config` to the file that the flag, `RMB_CONFIG` or a site directory nearby selects.

    Raises:
        ValueError: there is none.
    """
    arguments.config = named_config(arguments.config) or nearby_config()
    if arguments.config is None:
        raise ValueError("--config is required: there is no site directory here, and RMB_CONFIG is not set")


def _given(flags: Mapping[str, Any], settings: Mapping[str, str | None]) -> bool:
    """Return whether one of `settings`, which maps flag names to their variables, is set in either way."""
    return any(flags.get(name) is not None or (other and variable(other)) for name, other in settings.items())
