"""Runs a bridge as a program: until a signal, with its settings read again on SIGHUP and when their file changes."""

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path

from rmb_peer.bridges.app import Bridge
from rmb_peer.bridges.fields import BadSetting
from rmb_peer.bridges.settings import BridgeSettings
from rmb_peer.protocol.identity import Identity
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.malloc_tuning import give_memory_back
from rmb_peer.runtime.server import run_until_signalled

LOOK_EVERY_S = 2.0
"""How often the file is looked at."""

_LOG = get_logger("bridge")


class RunningBridge:
    """A bridge and its file."""

    def __init__(
        self,
        read: Callable[[], BridgeSettings],
        identity: Identity,
        file: Path | None,
        *,
        health_is_liveness: bool = False,
    ) -> None:
        """Run with what `read` says now, and again when `file` has changed."""
        self._read = read
        self._file = file
        self._bridge = Bridge(read(), identity, health_is_liveness=health_is_liveness)

    def stop(self) -> None:
        """Ask it to stop in order."""
        self._bridge.stop()

    async def run(self) -> None:
        """Run until stopped."""
        watching = asyncio.create_task(self._watch())
        try:
            await self._bridge.run()
        finally:
            watching.cancel()

    async def _watch(self) -> None:
        seen = self._marks()
        while True:
            await asyncio.sleep(LOOK_EVERY_S)
            now = self._marks()
            if now != seen:
                seen = now
                self.reload()

    def _marks(self) -> tuple[int, int] | None:
        try:
            stat = self._file.stat() if self._file is not None else None
        except OSError:
            return None  # it is being replaced
        return None if stat is None else (stat.st_mtime_ns, stat.st_size)

    def reload(self) -> None:
        """Take the settings as they are now; if they cannot be used, go on with the old ones."""
        try:
            self._bridge.reload(self._read())
        except BadSetting as error:
            event(_LOG, logging.ERROR, "the changed settings are not taken", reason=str(error))
        else:
            event(_LOG, logging.INFO, "settings read again")


def run(
    read: Callable[[], BridgeSettings], identity: Identity, file: Path | None, *, health_is_liveness: bool = False
) -> None:
    """Run until SIGINT or SIGTERM.

    Raises:
        BadSetting: the settings cannot be used.
        OtherError: it cannot start.
    """
    give_memory_back()
    run_until_signalled(
        lambda: RunningBridge(read, identity, file, health_is_liveness=health_is_liveness),
        "bridge",
        RunningBridge.reload,
    )
