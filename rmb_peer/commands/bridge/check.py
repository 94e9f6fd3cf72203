"""`rmb-peer bridge check` and `confirm`: verify replicated S3 buckets, and approve deletions that were held back.

The running bridge executes both commands. If none runs, they work directly on its stored state.
"""

import asyncio
import json
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

from rmb_peer.commands.bridge.buckets import print_rows
from rmb_peer.commands.bridge.status import EXIT_TROUBLE, running_status
from rmb_peer.commands.bridge.sync import LOOK_EVERY_S, SyncProgress, bars, run_once
from rmb_peer.commands.shared.command_line import EXIT_OK

if TYPE_CHECKING:
    from rmb_peer.bridges.configuration.settings import BridgeSettings
    from rmb_peer.protocol.identity import Identity

_Execute = Callable[[dict[str, Any]], Awaitable[dict[str, Any]]]

_FAULTS = ("missing", "replaced", "restored", "wanted", "held_deletions", "error")


def confirm(settings: "BridgeSettings", bucket: str | None, as_json: bool, source: str | None = None) -> int:
    """Run `bridge confirm`: approve the S3 object deletions that the bridge has held back. Return the exit code.

    A bridge holds deletions back when their number exceeds the setting `max-delete`.

    Raises:
        LocalError: the bucket is unknown, or the bridge's state cannot be read.
    """

    async def send() -> dict[str, Any]:
        async with _executor(settings) as execute:
            return await execute({"command": "confirm", "bucket": bucket, "source": source})

    response = asyncio.run(send())
    if response["confirmed"] and running_status(settings) is None:
        response["message"] += ": `rmb-peer bridge sync`, or the next start of the bridge, executes them"
    released = [
        f"  {one['confirmed']} in {one['local_bucket']}, the copy of {one['bucket']} from {one['source']}"
        for one in response.get("subscriptions", ())
    ]
    print(json.dumps(response) if as_json else "\n".join((response["message"], *released)))
    return EXIT_OK


def check(
    settings: "BridgeSettings", identity: Callable[[], "Identity"], bucket: str | None, *, repair: bool, as_json: bool,
    setup: bool = False,
) -> int:  # fmt: skip
    """Compare the local buckets with the changes received from their publishers, and return the exit code.

    With `repair`, missing and overwritten objects are fetched again. NATS entries that the bridge refuses are named
    first. Warnings about the others need a terminal, `setup` or nothing to compare, or cron would mail each run.

    Raises:
        LocalError: the bucket is unknown, or the state cannot be read.
    """
    from rmb_peer.commands.bridge.setup_check import print_setup

    is_for_buckets = bucket or repair or (settings.buckets and settings.buckets.subscribe)
    with_cautions = setup or not is_for_buckets or sys.stderr.isatty()
    is_refused = bucket is None and asyncio.run(print_setup(settings, with_cautions=with_cautions))
    if not is_for_buckets and (settings.publish or settings.subscribe):
        print("[]" if as_json else "no copy was compared: this bridge has no bucket subscription")
        return EXIT_TROUBLE if is_refused else EXIT_OK
    own = identity() if repair and running_status(settings) is None else None  # fail before anything is changed
    results = asyncio.run(_compare(settings, bucket, repair=repair))
    lost = [_differing(one) for one in results]
    if repair and (any(lost) or any(one["wanted"] for one in results)):
        if own is None:
            _wait_for_bridge(settings, bucket)
        else:
            run_once(settings, own, bucket)
        results = asyncio.run(_compare(settings, bucket, repair=False))
    for one, count in zip(results, lost, strict=True):
        one["repaired"] = max(0, count - _differing(one) - one["wanted"])
    if as_json:
        print(json.dumps(results))
    else:
        _print(results)
    return EXIT_TROUBLE if is_refused or any(one.get(name) for one in results for name in _FAULTS) else EXIT_OK


@asynccontextmanager
async def _executor(settings: "BridgeSettings") -> AsyncIterator[_Execute]:
    from rmb_peer.bridges.control import NotRunning, send_command
    from rmb_peer.bridges.objects.operations import select, without_bridge

    try:
        await send_command(settings.data, {"command": "check-progress"})
    except NotRunning:
        if await asyncio.to_thread(running_status, settings) is not None:
            raise
    else:
        yield partial(send_command, settings.data, timeout_s=None)
        return
    stopped = dict.fromkeys(select(() if settings.buckets is None else settings.buckets.subscribe, None))
    assert settings.buckets is not None
    async with without_bridge(settings.buckets, settings.data) as operations:
        yield lambda request: operations.execute(request, stopped)


async def _compare(settings: "BridgeSettings", bucket: str | None, *, repair: bool) -> list[dict[str, Any]]:
    async with _executor(settings) as execute:
        checking = asyncio.ensure_future(execute({"command": "check", "bucket": bucket, "repair": repair}))
        if sys.stderr.isatty():
            from rich.console import Console
            from rich.progress import MofNCompleteColumn, Progress

            columns = *Progress.get_default_columns(), MofNCompleteColumn()
            with Progress(*columns, console=Console(stderr=True), transient=True) as progress:
                task = progress.add_task("checking", total=None)
                while not (await asyncio.wait([checking], timeout=LOOK_EVERY_S))[0]:
                    done = await execute({"command": "check-progress"})
                    progress.update(task, completed=done["listed"], total=max(done["listed"], done["expected"]))
        results: list[dict[str, Any]] = (await checking)["subscriptions"]
        return results


def _wait_for_bridge(settings: "BridgeSettings", bucket: str | None) -> None:
    """Wait until the running bridge has finished replicating `bucket` (None: all buckets), has stalled, or exits."""
    began_s = time.time()
    waiting = SyncProgress()
    with bars() as show:
        while (text := running_status(settings)) is not None:
            status = json.loads(text)
            entries = status["buckets"]["subscribed"]
            entries = [one for one in entries if bucket in (None, one["bucket"], one["local_bucket"])]
            show(entries)
            if status["time_s"] > began_s and waiting.is_over(entries):
                return
            time.sleep(2 * LOOK_EVERY_S)


def _differing(result: dict[str, Any]) -> int:
    """Return the number of copies that differ from their source."""
    return sum(result.get(state, 0) for state in ("missing", "replaced", "restored"))


def _print(results: list[dict[str, Any]]) -> None:
    numbers = ("objects", "missing", "replaced", "repaired", "wanted", "left_out", "held_deletions")
    print_rows(
        ("bucket", "intact", "missing", "replaced", "repaired", "to fetch", "left out", "deletions held", "error"),
        [(f"{one['bucket']} → {one['local_bucket']}", *map(one.get, numbers), one["error"]) for one in results],
        range(1, len(numbers) + 1),
    )
    rows = [(one["local_bucket"], entry["key"], entry["state"]) for one in results for entry in one["differences"]]
    if rows:
        print()
        print_rows(("bucket", "object", "state"), rows)
        if more := sum(map(_differing, results)) - len(rows):
            print(f"and {more} more")
        restored = sum(one.get("restored", 0) for one in results)
        caveat = f", and so undoes the restore of {restored} objects" if restored else ""
        print(f"`rmb-peer bridge check --repair` fetches them again{caveat}")
