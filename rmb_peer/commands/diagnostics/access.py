"""Reports who may call what according to a gateway's settings, for `check-config` and `doctor`."""

from collections.abc import Iterator

from rmb_peer.commands.diagnostics.findings import Finding, doubtful
from rmb_peer.gateway.access import Access
from rmb_peer.gateway.config import GatewayConfig
from rmb_peer.gateway.exposure import exposure


def access_line(config: GatewayConfig) -> str:
    """Return who may call what, as far as the settings alone decide it."""
    text = str(exposure(config.access)["text"])
    if config.stays_closed and not config.access.is_closed:
        return f"{text}; but if the gateway was closed to own sites, it stays closed: state it with own-sites"
    return text


def examine_rules(config: GatewayConfig) -> Iterator[Finding]:
    """Yield a warning if `allow` rules seem to restrict own sites, but do not."""
    if config.own_sites == "allow" and Access.read(config.allow, (), config.groups).is_closed:
        text = 'with own-sites = "allow", the `allow` rules do not restrict own sites'
        yield doubtful("access", text, 'to enforce them, set own-sites = "deny"')
