"""The part of `rmb-peer bridge check` that names the entries outside the trusted setup."""

import sys
from collections.abc import Mapping

from rmb_peer.bridges.configuration.settings import BridgeSettings, SubscriptionSettings
from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.trusted_setup import Entry, examine_buckets, examine_streams
from rmb_peer.commands.bridge.buckets import source_text
from rmb_peer.commands.bridge.status import site_names
from rmb_peer.commands.shared.payload_text import printable


async def print_setup(settings: BridgeSettings, bucket: str | None) -> None:
    """Print the entries with their reasons on standard error, because programs read the comparison's output."""
    found = await examine_buckets(settings, bucket)
    if bucket is None:
        found |= await examine_streams(settings)
    outside = {entry: reasons for entry, reasons in found.items() if reasons}
    names = await site_names(settings, {}) if outside else {}
    for entry, reasons in outside.items():
        line = f"warning: {_label(entry, names)} is outside the trusted setup: {'; '.join(reasons)}"
        print(printable(line), file=sys.stderr)
    if found:
        advice = "; see docs/reference/bridges.md#trusted-setups" if outside else ""
        print(f"in the trusted setup: {len(found) - len(outside)} of {len(found)} entries{advice}", file=sys.stderr)


def _label(entry: Entry, names: Mapping[int, str]) -> str:
    if isinstance(entry, Publication):
        return f"the publication {entry.subject}"
    what = entry.subject if isinstance(entry, SubscriptionSettings) else f"{entry.remote} → {entry.local}"
    return f"the subscription {what} of {source_text(entry.source, names)}"
