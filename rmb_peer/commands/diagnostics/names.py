"""Checks of the site names in the settings. They do not ask the registry, so no twin can make a warning go away."""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from rmb_peer.commands.diagnostics.findings import Finding, doubtful, good
from rmb_peer.gateway.config import GatewayConfig
from rmb_peer.gateway.settings import read_groups
from rmb_peer.protocol.groups import Groups
from rmb_peer.registry.configured_names import name_warnings
from rmb_peer.runtime.settings import read_toml


def examine_names(config: GatewayConfig, in_bridge: Iterable[str]) -> Iterator[Finding]:
    """Yield the site names that the settings leave to the registry, and a warning for each that resembles a group."""
    wanted = config.site_names().union(in_bridge).difference(config.local_names)
    if wanted:
        yield good("names", f"read as site names, not as groups: {', '.join(sorted(wanted))}")
    for text, advice in name_warnings(wanted, config.groups, ()):
        yield doubtful("names", text, advice)


def bridge_outline(path: Path) -> tuple[dict[str, Any], list[str]]:
    """Return the values of a configuration file with a made-up id for each site name in `[bridge]`, and those names.

    Raises:
        ValueError: the table misuses a group.
    """
    values = read_toml(path)
    if "bridge" not in values:
        return values, []
    from rmb_peer.bridges.fields import key_of
    from rmb_peer.bridges.named_settings import placeholders, with_ids

    ids: dict[str, int] = {}
    groups = Groups(read_groups({key_of(name): value for name, value in values.items()}.get("group", ())))
    return values | {"bridge": with_ids(values["bridge"], placeholders(ids), groups=groups)}, list(ids)
