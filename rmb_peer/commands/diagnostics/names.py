"""Checks of the site names in the settings. They do not ask the registry, so no twin can make a warning go away."""

from collections.abc import Iterable, Iterator

from rmb_peer.commands.diagnostics.findings import Finding, doubtful, good
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.registry.configured_names import name_warnings


def examine_names(config: GatewayConfig, in_bridge: Iterable[str]) -> Iterator[Finding]:
    """Yield the site names that the settings leave to the registry, and a warning for each that resembles a group."""
    wanted = config.site_names().union(in_bridge).difference(config.local_names)
    if wanted:
        yield good("names", f"read as site names, not as groups: {', '.join(sorted(wanted))}")
    if live := sorted(map(str, config.used_groups().live_sets)):
        yield good("groups", f"read as groups of the network: {', '.join(live)}")
    for text, advice in name_warnings(wanted, config.groups, ()):
        yield doubtful("names", text, advice)
