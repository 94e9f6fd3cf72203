"""The part of `rmb-peer bridge check` that examines the NATS publications and subscriptions."""

import sys
from collections.abc import Mapping

from rmb_peer.bridges.configuration.settings import BridgeSettings
from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.setup_check import Entry, examine_streams
from rmb_peer.commands.bridge.buckets import source_text
from rmb_peer.commands.bridge.status import site_names
from rmb_peer.runtime.display.printable import printable


async def print_setup(settings: BridgeSettings, *, with_cautions: bool) -> bool:
    """Print the findings on standard error, because programs read the comparison's output.

    Return whether the bridge would refuse an entry, or fail for it.
    """
    found = await examine_streams(settings)
    notable = {
        entry: one for entry, one in found.items() if one.refusal or one.fault or (with_cautions and one.cautions)
    }
    names = await site_names(settings, {}) if notable else {}
    for entry, one in notable.items():
        if one.refusal:
            print(printable(f"error: {_label(entry, names)} is not copied: {one.refusal}"), file=sys.stderr)
        elif one.fault:
            print(printable(f"error: {_label(entry, names)}: {one.fault}"), file=sys.stderr)
        else:
            print(printable(f"warning: {_label(entry, names)}: {'; '.join(one.cautions)}"), file=sys.stderr)
    if found and with_cautions:
        advice = "; see docs/reference/bridges.md#checking-a-setup" if notable else ""
        print(f"NATS entries without a finding: {len(found) - len(notable)} of {len(found)}{advice}", file=sys.stderr)
    return any(one.refusal or one.fault for one in found.values())


def _label(entry: Entry, names: Mapping[int, str]) -> str:
    if isinstance(entry, Publication):
        return f"the publication {entry.subject}"
    return f"the subscription {entry.subject} of {source_text(entry.source, names)}"
