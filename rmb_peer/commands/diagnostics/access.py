"""Reports who may call what according to a gateway's settings, for `check-config` and `doctor`."""

from collections.abc import Iterator

from rmb_peer.commands.diagnostics.findings import Finding, doubtful
from rmb_peer.gateway.access_control.access import Access
from rmb_peer.gateway.access_control.exposure import OWN_SITES_ADVICE, UNSTATED, exposure
from rmb_peer.gateway.configuration.config import GatewayConfig


def access_line(config: GatewayConfig) -> str:
    """Return who may call what, as far as the settings alone decide it."""
    text = str(exposure(config.access, on_tfchain=config.is_on_tfchain)["text"])
    return f"unless the gateway was closed before, {text}" if _is_unstated(config) else text


def examine_rules(config: GatewayConfig) -> Iterator[Finding]:
    """Yield a warning if `allow` rules seem to restrict own sites, but may not."""
    if config.own_sites == "allow" and Access.read(config.allow, (), config.groups).is_closed:
        text = 'with own-sites = "allow", the `allow` rules do not restrict own sites'
        yield doubtful("access", text, 'to enforce them, set own-sites = "deny"')
    if _is_unstated(config):
        yield doubtful("access", UNSTATED, OWN_SITES_ADVICE)


def _is_unstated(config: GatewayConfig) -> bool:
    return config.stays_closed and not config.access.is_closed
