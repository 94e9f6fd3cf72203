"""Tells `rmb-peer status` whether the site's bridge is stopped."""

from contextlib import suppress
from pathlib import Path

from rmb_peer.protocol.errors import LocalError
from rmb_peer.runtime.configuration.settings import read_toml
from rmb_peer.runtime.configuration.site_files import config_file


def is_bridge_stopped(path: Path) -> bool:
    """Return whether the site's settings have work for a bridge, and none runs. False if this user cannot tell."""
    with suppress(LocalError, OSError, ValueError):
        file = config_file(path)
        table = read_toml(file).get("bridge")
        if isinstance(table, dict) and table.keys() & {"publish", "subscribe"}:
            return not _is_running(file)
    return False


def _is_running(file: Path) -> bool:
    from rmb_peer.commands.bridge.status import running_status
    from rmb_peer.commands.shared.bridge_file import BridgeFile

    settings, _ = BridgeFile(file).named.outline()
    if settings.redis is None and not settings.data.exists():  # reading would create it, perhaps as the wrong user
        return False
    return running_status(settings) is not None
