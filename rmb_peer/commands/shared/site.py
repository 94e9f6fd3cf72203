"""Use of a site's identity, relays, tickets and registry by commands that would otherwise need flags for them."""

from argparse import ArgumentParser, Namespace
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from rmb_peer.commands.shared.command_line import add_config_flag
from rmb_peer.commands.shared.secret import SECRET_VARIABLE
from rmb_peer.protocol.signatures import KEY_TYPES
from rmb_peer.runtime.relay_values import relay_url
from rmb_peer.runtime.setting_values import several, variable
from rmb_peer.runtime.site_files import named_config, nearby_config

_IDENTITY = {"mnemonic": SECRET_VARIABLE, "mnemonic_file": None}
_REGISTRY = {"registry": "RMB_REGISTRY", "substrate": "RMB_SUBSTRATE"}
_STORE = {"redis": "RMB_REDIS", "data": None}
_RELAY = {"relay": "RMB_RELAY"}


def gateway_config(flags: Mapping[str, Any]) -> Path | None:
    """Return the configuration file for a gateway with these flags, by name; None if there is none.

    Without `--config` and `RMB_CONFIG`, a site directory at or in the working directory is used, unless an identity, a
    Redis, a relay or a registry is given: those describe another gateway.

    Raises:
        BadRequest: the file in that directory is invalid.
    """
    is_other = _given(flags, _IDENTITY | _REGISTRY | _STORE | _RELAY)
    return named_config(flags.get("config")) or (None if is_other else nearby_config())


def add_site_defaults(parser: ArgumentParser, *, relays: bool = True) -> None:
    """Add `--config`, and make the site supply the identity, relay and registry flags that are not given.

    `relays` is false for a command whose `--relay` is not a relay to connect to.
    """
    add_config_flag(parser, lambda arguments: _fill(arguments, relays))


def _fill(arguments: Namespace, has_relays: bool) -> None:
    """Set the missing flags from the site, and set `config` to its file; to None if no site applies."""
    flags = vars(arguments)
    named = named_config(arguments.config)
    arguments.config = named or (None if _given(flags, _IDENTITY | _REGISTRY | _STORE) else nearby_config())
    if arguments.config is not None:
        from rmb_peer.gateway.config import load_site

        site = load_site(arguments.config)
        relays = several((flags.get("relay") or variable("RMB_RELAY") or ()) if has_relays else ())
        is_own_relay = set(map(relay_url, relays)) <= set(site.relay)
        if named is None and not is_own_relay:
            arguments.config = None
        else:
            found: dict[str, Any] = {"ca_file": site.ca_file}
            flags["relay_pin"] = [*site.relay_pin, *(flags.get("relay_pin") or ())]
            if not _given(flags, _IDENTITY):
                found |= {"mnemonic_file": site.mnemonic_file, "key_type": site.key_type}
            if not _given(flags, _REGISTRY):
                found |= {"registry": site.registry, "substrate": list(site.substrate)}
            if has_relays and not relays:
                found["relay"] = list(site.relay)
            if is_own_relay and not variable("RMB_RELAY_TICKET"):  # another relay must not see the site's ticket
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
