"""The part of `rmb-relay status` about a named network. Names are read from Redis, because metrics may be public."""

import argparse
import asyncio
import time
from contextlib import suppress
from dataclasses import replace
from typing import Any

from relay.commands.common import YELLOW, print_fields, print_table
from relay.commands.network import network_in
from relay.commands.partner_list import print_partners
from relay.commands.scrape import Samples
from relay.commands.store import opened_store
from relay.monitoring.problems import NETWORK_PREFIXES, Notice, notice
from relay.network.listing import HEADS
from relay.network.pending_withdrawals import unconfirmed_removals
from relay.network.status import RECOVERY_ADVICE, RELAY_HEADS, UNREADABLE, NetworkStatus, read_status
from relay.store.client import STORE_ERRORS
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable
from rmb_peer.runtime.problems import Problem

SITES_MAX = 20
"""Number of sites that the status lists."""


class NetworkPart:
    """The status of a relay's network: in full if its Redis can be read, otherwise what its metrics say.

    Attributes:
        fields: the object `network` of `--json`.
        notices: the problems of the network.
    """

    def __init__(self, flags: argparse.Namespace, samples: Samples, well_known: dict[str, Any]) -> None:
        """Read the status of the relay that has served `samples` and `well_known`."""
        self._status: NetworkStatus | None = None
        if flags.data:  # otherwise only --url was given
            with suppress(*STORE_ERRORS, RegistryUnavailable, RegistryRefused, ValueError):
                self._status = asyncio.run(_read(flags, well_known.get("relay_key")))
        self.fields = self._status.fields() if self._status else _from_metrics(samples, well_known)
        self.notices = list(self._status.notices()) if self._status else _counted(samples)
        self.fields["problems"] = [one.text for one in self.notices]
        self.fields["key"] = well_known["network"].get("key")

    def print(self) -> None:
        """Print the status for a person."""
        fields = self.fields
        status = self._status
        print()
        print_fields(
            [
                ("network", str(fields["name"]), ""),
                ("network key", str(fields["key"]), ""),
                *(_key_lines(status) if status else ()),
                *([("safe defaults", "on" if status.has_safe_defaults else "off", "")] if status else ()),
                ("role", fields["role"], ""),
                ("sites", str(fields["site_count"]), ""),
            ]
        )
        if status is None:
            print(
                "To list its sites, relays and partners, give this relay's --data or --config: its Redis was not read."
            )
            return
        print()
        print_table(RELAY_HEADS, [relay.cells(status.now_s) for relay in status.relays])
        if status.partners:
            print()
            print_partners(status.partners, status.now_s)
        if status.sites:
            print()
            print_table(HEADS, [site.cells(status.now_s) for site in status.sites])
        if (left := status.site_count - len(status.sites)) > 0:
            print(f"{left} more: `rmb-relay sites` lists all")


def _key_lines(status: NetworkStatus) -> list[tuple[str, str, str]]:
    if (keys := status.keys) is not None:
        signing = f"generation {keys.generation}" if keys.generation else "the network key"
        return [("recovery key", keys.recovery.hex(), ""), ("signing key", signing, "")]
    return [] if status.is_shared else [("recovery key", f"none: {RECOVERY_ADVICE}", YELLOW)]


async def _read(flags: argparse.Namespace, relay_key: object) -> NetworkStatus | None:
    async with opened_store(flags) as store:
        if (network := await network_in(store)) is None or network.writer.relay_key.hex() != relay_key:
            return None
        writer = network.writer
        common = Directory()
        await writer.store.catch_up(common, COMMON)
        status = await read_status(store, writer.network.name, common, writer.relay_key, time.time(), SITES_MAX)
        unconfirmed = await unconfirmed_removals(store, writer, common)
        return replace(status, displaced=await writer.store.displaced(), unconfirmed=unconfirmed)


def _from_metrics(samples: Samples, well_known: dict[str, Any]) -> dict[str, Any]:
    primary = samples.total("relay_network_primary")
    sites = samples.total("relay_network_sites")
    return {
        "name": well_known["network"].get("name"),
        "role": "unknown" if primary is None else "primary" if primary else "relay",
        "site_count": None if sites is None else round(sites),
    }


def _counted(samples: Samples) -> list[Notice]:
    """Return the network's problems as the metrics show them: only their codes."""
    if UNREADABLE.problem.code in samples.by("code"):
        return [UNREADABLE]
    remedy = "To see the details, give this relay's --data or --config"
    if samples.total("relay_network_problems") is None:
        return [notice("network_unknown", "the relay's metrics lack the state of its network", remedy, joint=None)]
    counted = (Problem.from_json(dict(labels)) for name, labels in samples.values if name == "rmb_problems")
    return [
        notice(one.code, f"the relay reports {one.code}", remedy, severity=one.severity, joint=None)
        for one in counted
        if one.code.startswith(NETWORK_PREFIXES)
    ]
