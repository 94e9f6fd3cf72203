"""The main loop of a bridge process, which reloads the settings on SIGHUP or when their file changes."""

import asyncio
import logging
import time
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

from rmb_peer.bridges.app import BridgeProcess
from rmb_peer.bridges.configuration.fields import BadSetting
from rmb_peer.bridges.configuration.named_settings import NamedSettings
from rmb_peer.bridges.configuration.settings import BridgeSettings
from rmb_peer.protocol.errors import LocalError
from rmb_peer.protocol.identity import Identity
from rmb_peer.runtime.files.directory_owner import reading_settings
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.processes.malloc_tuning import give_memory_back
from rmb_peer.runtime.processes.server import run_until_signalled

LOOK_EVERY_S = 2.0
"""Interval at which the configuration file is polled for changes."""

_LOG = get_logger("bridge")


class WatchedBridge:
    """A bridge paired with a monitoring coroutine, `watch`, that is cancelled when the bridge stops.

    The coroutine may, for example, poll the configuration file for changes.
    """

    def __init__(self, bridge: BridgeProcess, watch: Callable[[BridgeProcess], Coroutine[Any, Any, None]]) -> None:
        self._bridge = bridge
        self._watch = watch

    def stop(self) -> None:
        """Request a graceful shutdown."""
        self._bridge.stop()

    async def run(self) -> None:
        """Run the bridge until it stops, with the `watch` function given to the constructor as a background task."""
        watching = asyncio.create_task(self._watch(self._bridge))
        try:
            await self._bridge.run()
        finally:
            watching.cancel()


class RunningBridge(WatchedBridge):
    """A bridge that reloads its settings when its configuration file changes."""

    def __init__(
        self,
        read: Callable[[], BridgeSettings],
        identity: Identity,
        file: Path | None,
        *,
        health_is_liveness: bool = False,
        names: NamedSettings | None = None,
    ) -> None:
        """Create the bridge with the settings from `read`, which is called again whenever `file` changes.

        With `health_is_liveness`, the HTTP endpoint `/health` fails only if the NATS or relay connection is lost.
        `names` resolves the site names in the settings before `read` is called again.
        """
        bridge = BridgeProcess(read(), identity, names=names, health_is_liveness=health_is_liveness)
        super().__init__(bridge, self._watch_file)
        self._read = read
        self._file = file
        self._names = names

    async def _watch_file(self, _bridge: BridgeProcess) -> None:
        seen = self._file_signature()
        resolved_s = time.monotonic()
        while True:
            await asyncio.sleep(LOOK_EVERY_S)
            now = self._file_signature()
            is_due = self._names is not None and time.monotonic() >= resolved_s + self._names.recheck_s
            if now != seen or is_due:
                if await self._resolve_names() or now != seen:
                    self.reload()
                seen = now
                resolved_s = time.monotonic()

    async def _resolve_names(self) -> bool:
        """Look up the site names in the settings, and return whether a twin id has changed."""
        try:
            return self._names is not None and await self._names.resolve()
        except BadSetting:
            return False  # `reload` reports it
        except LocalError as error:
            event(_LOG, logging.ERROR, "cannot look up the site names in the settings", reason=str(error))
            return False

    def _file_signature(self) -> tuple[int, int] | None:
        try:
            with reading_settings():
                stat = self._file.stat() if self._file is not None else None
        except OSError:
            return None  # it is being replaced
        return None if stat is None else (stat.st_mtime_ns, stat.st_size)

    def reload(self) -> None:
        """Reload the settings; if they are invalid, log an error and keep the old ones."""
        try:
            self._bridge.reload(self._read())
        except BadSetting as error:
            event(_LOG, logging.ERROR, "rejected the changed settings; the old ones stay in use", reason=str(error))
            self._bridge.reload_failure = str(error)
        else:
            event(_LOG, logging.INFO, "settings read again")


def run(
    read: Callable[[], BridgeSettings],
    identity: Identity,
    file: Path | None,
    *,
    health_is_liveness: bool = False,
    names: NamedSettings | None = None,
) -> None:
    """Run a bridge with the settings that `read` returns, until SIGINT or SIGTERM; reload them when `file` changes.

    With `health_is_liveness`, the HTTP endpoint `/health` fails only if the NATS or relay connection is lost.
    `names` resolves the site names in the settings.

    Raises:
        BadSetting: the settings are invalid.
        OtherError: the bridge cannot start.
    """
    give_memory_back()
    run_until_signalled(
        lambda: RunningBridge(read, identity, file, health_is_liveness=health_is_liveness, names=names),
        "bridge",
        RunningBridge.reload,
    )
