"""Tells `rmb-peer status` and `doctor` whether the site's bridge is stopped or has problems."""

import json
from contextlib import suppress
from pathlib import Path

from rmb_peer.inspection.health import BRIDGE_NOT_RUNNING, bridge_problems
from rmb_peer.protocol.errors import LocalError
from rmb_peer.runtime.configuration.settings import read_toml
from rmb_peer.runtime.configuration.site_files import config_file
from rmb_peer.runtime.problems import Problem


def bridge_warnings(path: Path) -> list[Problem]:
    """Return the warnings about the bridge for which the site's settings have work; none if this user cannot tell.

    A site whose only work is bucket subscriptions needs no running bridge if `bridge sync` did that work last.
    """
    with suppress(LocalError, OSError, ValueError):
        file = config_file(path)
        table = read_toml(file).get("bridge")
        if isinstance(table, dict) and table.keys() & {"publish", "subscribe"}:
            return _warnings(file, may_sync=_has_only_bucket_subscriptions(table))
    return []


def _has_only_bucket_subscriptions(table: dict[str, object]) -> bool:
    subscribed = table.get("subscribe")
    return not table.get("publish") and isinstance(subscribed, dict) and not subscribed.get("subjects")


def _warnings(file: Path, *, may_sync: bool) -> list[Problem]:
    from rmb_peer.commands.bridge.status import running_status, runs_or_has_synced
    from rmb_peer.commands.shared.bridge_file import BridgeFile

    settings, _ = BridgeFile(file).named.outline()
    if settings.redis is None and not settings.data.exists():  # reading would create it, perhaps as the wrong user
        return [BRIDGE_NOT_RUNNING]
    if (text := running_status(settings)) is not None:
        return list(bridge_problems(json.loads(text)))
    return [] if may_sync and runs_or_has_synced(settings) else [BRIDGE_NOT_RUNNING]
