"""The checks of `rmb-peer doctor` that concern a named network."""

import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace

from rmb_peer.commands.diagnostics.findings import Finding, doubtful, good, wrong
from rmb_peer.commands.diagnostics.relay import examine_relay
from rmb_peer.commands.shared.relay_facts import ask_relay, facts_of
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.inspection.network_text import network_text
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.registry.base import Registry
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.network.relays import addresses_of
from rmb_peer.registry.network_view import NetworkView, name_mismatch
from rmb_peer.runtime.display.printable import printable

_STRANDED = (
    "if the relays have moved or were replaced, run `rmb-peer join` with the output of `rmb-relay invite --address`, "
    "and restart the gateway. If a relay was restored, follow the advice of `rmb-relay status` there"
)
_REJOIN = "replace it in the settings: run `rmb-peer join` with the output of `rmb-relay invite --address`"


async def offer_of_network(url: str) -> AsyncIterator[Finding]:
    """Yield a finding if a relay is in a named network, for a site that does not use its directory."""
    with suppress(RegistryUnavailable):
        match facts_of(await ask_relay(url)).get("network"):
            case {"name": str(name)}:
                text = f"the relay is in the network {printable(name[:64])}, but this site does not use its directory"
                advice = (
                    "for groups and further relays, run `rmb-peer join` with the output of `rmb-relay invite --address`"
                )
                yield doubtful("network", text, advice)


async def examine_relays(
    config: GatewayConfig, registry: Registry, view: NetworkView
) -> tuple[list[str], list[Finding]]:
    """Check all relays of the network; return the URLs that work, and the findings. One that works is enough."""
    is_served = False
    with suppress(RegistryUnavailable):  # the findings show why
        await registry.excluded()
        is_served = True
    found: list[Finding] = []
    reached: list[str] = []
    urls = [address.url for address in addresses_of(config.relay, view.directory)]
    for url in urls:
        results = [finding async for finding in examine_relay(url)]
        found += results
        reached += [] if any(one.result == "wrong" for one in results) else [url]
    if reached:
        found = [replace(one, result="warning") if one.result == "wrong" else one for one in found]
    for url in (url for url in config.relay if url not in urls):
        found.append(doubtful("relay", f"{url} has left the network", _REJOIN))
    if not is_served:
        found.append(wrong("network", "no relay that this site knows serves it the directory", _STRANDED))
    return reached, found


def examine_membership(config: GatewayConfig, view: NetworkView, listed: Sequence[str]) -> Iterator[Finding]:
    """Yield what the directory says about the site, whose record lists the relays `listed`."""
    yield good("network", network_text(view.summary(time.time())))
    if (site := view.own_site) is None:
        return
    if site.twin_id in view.directory.suspended:
        yield wrong("membership", "this site is suspended", "ask the network's operator")
    if config.name not in (None, site.name):
        text, _, advice = name_mismatch(site.twin_id, site.name, config.name or "").partition(": ")
        yield doubtful("name", text, advice)
    names = {relay_of_url(address.url) for address in addresses_of(config.relay, view.directory)}
    if names.union(*(relay.aliases for relay in view.directory.relays.values())).isdisjoint(listed):
        yield wrong(
            "our record", "it lists no relay of the network", "start the gateway, or use `rmb-peer twin update`"
        )
