"""`rmb-peer bridge sync`: replicates all subscribed objects once, with progress bars on a terminal."""

import asyncio
import json
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from rmb_peer.commands.bridge.buckets import print_buckets
from rmb_peer.commands.bridge.status import EXIT_TROUBLE, running_status
from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_OK, EXIT_USAGE, complain
from rmb_peer.runtime.display.amounts import bytes_text
from rmb_peer.runtime.display.printable import printable

if TYPE_CHECKING:
    from collections.abc import Callable

    from rmb_peer.bridges.configuration.settings import BridgeSettings
    from rmb_peer.protocol.identity import Identity

PROG = "rmb-peer bridge sync"
LOOK_EVERY_S = 0.2

GIVE_UP_S = 120.0
"""Seconds without progress after which a command stops waiting for the subscribed buckets to be replicated."""

_ACTIONS = ("fetch", "replace", "delete", "adopt", "leave out")
_STEPS = ("objects", "on_its_way", "left_out", "hashed_bytes", "source_hashing")
_COUNTED_STEPS = ("sidecars", "removed", "lost", "planned")


class SyncProgress:
    """A progress tracker that tells a command when to stop waiting for the subscribed buckets to be replicated."""

    def __init__(self) -> None:
        self._moved_s = time.monotonic()
        self._steps: list[object] = []

    def is_over(self, subscribed: list[dict[str, Any]]) -> bool:
        """Return whether to stop waiting for the buckets to be replicated.

        `subscribed` has the current status of each bucket subscription. Waiting ends once every subscription has
        finished or needs an operator. It also ends after `GIVE_UP_S` seconds without any progress.
        """
        steps: list[object] = [
            (
                *map(one.get, _STEPS),
                *map(one["counts"].get, _COUNTED_STEPS),
                one["wanted"],
                one["listed_objects"] if one["verified_s_ago"] is None else None,
            )
            for one in subscribed
            if not one["is_settled"]
        ]
        if steps != self._steps:
            self._moved_s = time.monotonic()
            self._steps = steps
        return (bool(subscribed) and not steps) or time.monotonic() - self._moved_s > GIVE_UP_S


class _Plan:
    """A printer for the actions that a dry run of `bridge sync` would take.

    It prints each at once, so that memory does not limit their number.
    """

    def __init__(self, as_json: bool) -> None:
        self._as_json = as_json
        self._counts: Counter[str] = Counter()

    def add(self, action: dict[str, Any]) -> None:
        if self._as_json:
            print("," if self._counts else '{"actions": [', json.dumps(action), sep="", end="")
        else:
            detail = action["reason"] or ("" if action["bytes"] is None else bytes_text(action["bytes"]))
            print(printable(f"{action['action']:<9}  {action['bucket']}/{action['key']}  {detail}".rstrip()))
        self._counts[action["action"]] += 1

    def end(self, subscribed: list[dict[str, Any]]) -> None:
        if self._as_json:
            print("" if self._counts else '{"actions": [', '], "subscribed": ', json.dumps(subscribed), "}", sep="")
            return
        totals = ", ".join(f"{action} {self._counts[action]}" for action in _ACTIONS)
        print(f"dry run, nothing was changed; `sync` would {totals}")
        for one in subscribed:
            if one["last_error"]:
                complain(PROG, printable(f"{one['bucket']}: {one['last_error']}"))


def run_once(
    settings: "BridgeSettings", identity: "Identity", bucket: str | None = None,
    planned: "Callable[[dict[str, Any]], None] | None" = None,
) -> list[dict[str, Any]]:  # fmt: skip
    """Run a bridge with only the bucket subscriptions until they finish or stall, and return their status entries.

    `bucket` restricts the run to one bucket. If `planned` is given, this is a dry run, and `planned` is called with
    each action that a real run would take.

    Raises:
        LocalError: the bridge cannot start.
    """
    from rmb_peer.bridges.app import BridgeProcess
    from rmb_peer.bridges.configuration.bucket_settings import SingleRun
    from rmb_peer.bridges.objects.operations import select
    from rmb_peer.bridges.runner import WatchedBridge
    from rmb_peer.runtime.processes.malloc_tuning import give_memory_back
    from rmb_peer.runtime.processes.server import run_until_signalled

    assert settings.buckets is not None
    chosen = tuple(select(settings.buckets.subscribe, bucket))
    buckets = replace(settings.buckets, publish=(), subscribe=chosen, events=None, single_run=SingleRun(planned))
    wanted = replace(settings, publish=(), subscribe=(), buckets=buckets, standby=False)
    subscribed: list[dict[str, Any]] = []

    async def stop_when_over(bridge: BridgeProcess) -> None:
        nonlocal subscribed
        waiting = SyncProgress()
        try:
            with bars(is_wanted=planned is None) as show:
                while not waiting.is_over(subscribed):
                    await asyncio.sleep(LOOK_EVERY_S)
                    subscribed = bridge.status()["buckets"]["subscribed"]
                    show(subscribed)
        finally:
            bridge.stop()

    give_memory_back()
    run_until_signalled(lambda: WatchedBridge(BridgeProcess(wanted, identity, names=None), stop_when_over), "bridge")
    return subscribed


def sync(
    settings: "BridgeSettings", identity: "Identity", as_json: bool, bucket: str | None = None, *, dry_run: bool = False
) -> int:
    """Run `bridge sync`: synchronize the subscribed buckets once and print the result. Return the exit code.

    Raises:
        LocalError: the bridge cannot start.
    """
    if settings.buckets is None or not settings.buckets.subscribe:
        complain(PROG, "no bucket is subscribed: add one in [[bridge.subscribe.buckets]]")
        return EXIT_USAGE
    if running_status(settings) is not None:
        complain(PROG, "a running bridge already synchronizes these buckets: see `rmb-peer bridge status`")
        return EXIT_FAILED
    plan = _Plan(as_json) if dry_run else None
    subscribed = run_once(settings, identity, bucket, None if plan is None else plan.add)
    if plan is not None:
        plan.end(subscribed)
    elif as_json:
        print(json.dumps(subscribed))
    else:
        print_buckets({"published": [], "subscribed": subscribed})
    if not subscribed:
        complain(PROG, "no relay was reached, so nothing was synchronized: check `relay` and the log")
    for one in subscribed:
        if one["is_complete"] and one["source_listed_s_ago"] is None:
            complain(PROG, f"{one['bucket']}: the publisher's release does not report whether its listing is current")
    if subscribed and all(one["is_complete"] for one in subscribed):
        return EXIT_OK
    return EXIT_TROUBLE if any(one["last_error"] for one in subscribed) else EXIT_FAILED


@contextmanager
def bars(*, is_wanted: bool = True) -> "Iterator[Callable[[list[dict[str, Any]]], None]]":
    """Yield a function that takes the subscribed buckets' status entries, and shows a progress bar for each bucket.

    The function does nothing if `is_wanted` is false or standard error is not a terminal.
    """
    if not is_wanted or not sys.stderr.isatty():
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
