"""Tells `rmb-peer status` whether the site's bridge is stopped."""

from contextlib import suppress
from pathlib import Path

from rmb_peer.protocol.errors import LocalError
from rmb_peer.runtime.configuration.settings import read_toml
from rmb_peer.runtime.configuration.site_files import config_file


def is_bridge_stopped(path: Path) -> bool:
    """Return whether the site's settings have work for a bridge, and none runs. False if this user cannot tell.

    A site whose only work is bucket subscriptions needs no running bridge if `bridge sync` did that work last.
    """
    with suppress(LocalError, OSError, ValueError):
        file = config_file(path)
        table = read_toml(file).get("bridge")
        if isinstance(table, dict) and table.keys() & {"publish", "subscribe"}:
            return not _is_served(file, may_sync=_has_only_bucket_subscriptions(table))
    return False


def _has_only_bucket_subscriptions(table: dict[str, object]) -> bool:
    subscribed = table.get("subscribe")
    return not table.get("publish") and isinstance(subscribed, dict) and not subscribed.get("subjects")


def _is_served(file: Path, *, may_sync: bool) -> bool:
    from rmb_peer.commands.bridge.status import running_status, runs_or_has_synced
    from rmb_peer.commands.shared.bridge_file import BridgeFile

    settings, _ = BridgeFile(file).named.outline()
    if settings.redis is None and not settings.data.exists():  # reading would create it, perhaps as the wrong user
        return False
    return runs_or_has_synced(settings) if may_sync else running_status(settings) is not None
