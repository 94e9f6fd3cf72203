"""`rmb-peer bridge sync`: bring all wanted objects here once, with a bar for those who watch."""

import asyncio
import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from rmb_peer.commands.bridge_status import EXIT_TROUBLE, print_buckets, running_status
from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_OK, EXIT_USAGE, complain

if TYPE_CHECKING:
    from collections.abc import Callable

    from rmb_peer.bridges.settings import BridgeSettings
    from rmb_peer.protocol.identity import Identity

PROG = "rmb-peer bridge sync"
LOOK_EVERY_S = 0.2

GIVE_UP_S = 120.0
"""How long a bucket may be in trouble without a step forward."""


class _Sync:
    """A bridge that ends when all is here."""

    def __init__(self, settings: "BridgeSettings", identity: "Identity") -> None:
        from rmb_peer.bridges.app import Bridge

        self._bridge = Bridge(settings, identity)
        self.buckets: dict[str, Any] = {"published": [], "subscribed": []}
        self.is_complete = False

    def stop(self) -> None:
        self._bridge.stop()

    async def run(self) -> None:
        """Run until everything is here, or nothing has moved for long."""
        watching = asyncio.create_task(self._watch())
        try:
            await self._bridge.run()
        finally:
            watching.cancel()

    async def _watch(self) -> None:
        clock = asyncio.get_running_loop().time
        moved_s, before = clock(), None
        with _bars() as show:
            while True:
                await asyncio.sleep(LOOK_EVERY_S)
                self.buckets = self._bridge.status()["buckets"]
                subscribed = self.buckets["subscribed"]
                show(subscribed)
                steps = [
                    (
                        one["objects"],
                        one["on_its_way"],
                        one["left_out"],
                        *map(one["counts"].get, ("sidecars", "removed")),
                    )
                    for one in subscribed
                ]
                if steps != before:
                    moved_s, before = clock(), steps
                self.is_complete = bool(subscribed) and all(one["is_complete"] for one in subscribed)
                if self.is_complete or clock() - moved_s > GIVE_UP_S:
                    self._bridge.stop()
                    return


def sync(settings: "BridgeSettings", identity: "Identity", as_json: bool) -> int:
    """Do it; the answer is the exit code.

    Raises:
        LocalError: it cannot start.
    """
    from rmb_peer.runtime.heaps import give_memory_back
    from rmb_peer.runtime.server import run_until_signalled

    if settings.buckets is None or not settings.buckets.subscribe:
        complain(PROG, "no bucket is wanted: name one in [[bridge.subscribe.buckets]]")
        return EXIT_USAGE
    if running_status(settings) is not None:
        complain(PROG, "a bridge runs with this file and brings the objects by itself: see `rmb-peer bridge status`")
        return EXIT_FAILED
    wanted = replace(settings, publish=(), subscribe=(), buckets=replace(settings.buckets, publish=(), events=None))
    made: list[_Sync] = []

    def make() -> _Sync:
        made.append(_Sync(wanted, identity))
        return made[0]

    give_memory_back()
    run_until_signalled(make, "bridge")
    done = made[0]
    if as_json:
        print(json.dumps(done.buckets["subscribed"]))
    else:
        print_buckets(done.buckets)
    if done.is_complete:
        return EXIT_OK
    return EXIT_TROUBLE if any(one["last_error"] for one in done.buckets["subscribed"]) else EXIT_FAILED


@contextmanager
def _bars() -> "Iterator[Callable[[list[dict[str, Any]]], None]]":
    """One bar for each bucket on a terminal."""
    if not sys.stderr.isatty():
        yield lambda _: None
        return
    from rich.console import Console
    from rich.progress import BarColumn, DownloadColumn, Progress, TaskID, TextColumn, TimeRemainingColumn
    from rich.progress import TransferSpeedColumn as Speed

    columns = (
        TextColumn("{task.description}", markup=False), BarColumn(), DownloadColumn(binary_units=True), Speed(),
        TimeRemainingColumn(),
    )  # fmt: skip
    with Progress(*columns, console=Console(stderr=True), transient=True) as progress:
        tasks: dict[str, TaskID] = {}

        def show(buckets: list[dict[str, Any]]) -> None:
            for one in buckets:
                name = one["bucket"]
                if name not in tasks:
                    tasks[name] = progress.add_task(name, total=None)
                on_its_way = 0 if one["on_its_way"] is None else one["on_its_way"]["bytes"]
                total = one["bytes"] + one["wanted_bytes"]
                progress.update(tasks[name], total=total or None, completed=one["bytes"] + on_its_way)

        yield show
