"""`rmb-peer bridge trash` and `restore`: list the trash of the local buckets, and bring objects back from it.

Both need only the S3 server: no relay, no publisher, and no state of the bridge.
"""

import argparse
import asyncio
import json
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from typing import Any

from rmb_peer.bridges.configuration.settings import BridgeSettings
from rmb_peer.bridges.objects.operations import select
from rmb_peer.bridges.objects.restore_plan import Stored
from rmb_peer.bridges.objects.restoring import ERASE, FAILED, KEEP, REPLACE, RESTORE, Selection, Step, TargetBucket
from rmb_peer.bridges.s3.store import S3Store, StoreError
from rmb_peer.commands.bridge.buckets import print_rows
from rmb_peer.commands.bridge.status import EXIT_TROUBLE
from rmb_peer.commands.shared.command_line import EXIT_OK, complain
from rmb_peer.protocol.errors import BadRequest, OtherError
from rmb_peer.runtime.display.amounts import bytes_text
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.display.progress import progress

_SOURCE_LACKS = "If the source lacks a restored object, the bridge leaves it alone until the source has that key again."
_SOURCE_DIFFERS = (
    "If the source has another version, the bridge reports the restored one. The source's next change of that key, "
    "or `rmb-peer bridge check --repair`, can overwrite it."
)
_LAST_MAY_BE_BAD = "If the last version is damaged, as after ransomware, restore with --at and a time before that."
_MAY_BE_FOREIGN = (
    "Entries outside the subscription's `prefix` stay, because they may be another bridge's. "
    "To erase them, name their own prefix with --prefix, or their key with --object"
)
_WHAT_LASTS = "For a lasting result, copy the objects back to the source, or restore them with --into BUCKET."


def run(settings: BridgeSettings, arguments: argparse.Namespace) -> int:
    """Run `bridge trash` or `bridge restore`, and return the exit code.

    Raises:
        LocalError: the flags select no bucket or object, or the S3 server fails.
    """
    try:
        return asyncio.run(_run(settings, arguments))
    except StoreError as error:
        raise OtherError(printable(str(error))) from None


async def _run(settings: BridgeSettings, arguments: argparse.Namespace) -> int:
    chosen = select(() if settings.buckets is None else settings.buckets.subscribe, arguments.bucket)
    assert settings.buckets is not None
    selection = Selection(arguments.object or arguments.prefix or "", is_one_key=bool(arguments.object))
    others = [one for one in settings.buckets.subscribe if one not in chosen]
    store = S3Store(settings.buckets.login)
    targets = [
        TargetBucket(
            store, [one for one in chosen if one.local == bucket], [one for one in others if one.local == bucket]
        )
        for bucket in dict.fromkeys(one.local for one in chosen)
    ]
    try:
        if arguments.what == "trash" and not arguments.erase:
            return await _list(targets, selection, as_json=arguments.json)
        if len(targets) > 1:
            raise BadRequest(f"choose a local bucket with --bucket: {', '.join(one.name for one in targets)}")
        if arguments.what == "trash":
            if arguments.object is None and arguments.prefix is None:
                raise BadRequest(
                    "--erase needs --object or --prefix; --prefix '' selects all of the subscription's keys"
                )
            return await _erase(targets[0], selection, as_json=arguments.json, is_dry_run=arguments.dry_run)
        return await _restore(targets[0], selection, arguments)
    finally:
        await store.close()


async def _list(targets: Sequence[TargetBucket], selection: Selection, *, as_json: bool) -> int:
    entries = [(target, one) for target in targets for one in await target.trash(selection)]
    found = [(target.name, one) for target, one in entries]
    if as_json:
        print(json.dumps([{"bucket": bucket} | _fields(one) for bucket, one in found]))
        return EXIT_OK
    _print_entries(found)
    print(f"in the trash: {len(found)} ({bytes_text(sum(one.size for _, one in found))})")
    if found:
        print("To restore one version: rmb-peer bridge restore --object OBJECT --at REMOVED")
    for target in targets:
        if not target.trash_days:
            print(f"{target.name} has a subscription without `trash-days`, which puts nothing into the trash")
    if lasting := sum(not target.expires(one) for target, one in entries):
        print(f"No subscription in this file lets {lasting} of these entries expire. To delete some, add --erase")
    return EXIT_OK


def _print_entries(found: Sequence[tuple[str, Stored]]) -> None:
    rows = [
        (target, one.bucket, _second(one.written), _exact(one.left), bytes_text(one.size), one.key)
        for target, one in found
    ]
    print_rows(("bucket", "kept in", "written", "removed", "size", "object"), rows, (4,))


async def _erase(target: TargetBucket, selection: Selection, *, as_json: bool, is_dry_run: bool) -> int:
    selected = await target.trash(selection)
    if not selected:
        raise OtherError(f"the trash of {target.name} has no such object: see `rmb-peer bridge trash`")
    entries = [one for one in selected if target.may_erase(one, selection)]
    if not entries:
        raise OtherError(f"nothing was erased. {_MAY_BE_FOREIGN}")
    steps = [Step(one, one.bucket, one.place, ERASE) for one in entries]
    if not is_dry_run:
        with _phase("erasing", len(steps), shows_bar=not as_json) as advance:
            steps = await target.erase(steps, advance)
    failed = [one for one in steps if one.action == FAILED]
    if as_json:
        print(json.dumps([{"bucket": target.name} | _fields(one.version) | {"error": one.error} for one in steps]))
    elif is_dry_run:
        _print_entries([(target.name, one) for one in entries])
        print(f"dry run, nothing was changed; to erase: {len(entries)}")
    else:
        print_rows(("object", "error"), [(one.version.key, one.error) for one in failed])
        print(f"erased from the trash: {len(steps) - len(failed)}; failed: {len(failed)}")
    if len(entries) < len(selected) and not as_json:
        print(_MAY_BE_FOREIGN)
    return EXIT_TROUBLE if failed else EXIT_OK


async def _restore(target: TargetBucket, selection: Selection, arguments: argparse.Namespace) -> int:
    versions, with_earlier = await target.versions(selection, arguments.at, in_place=arguments.into is None)
    if not versions:
        raise OtherError(_why_nothing(target, arguments.at))
    with _phase("comparing", len(versions), shows_bar=not arguments.json) as advance:
        steps = await target.plan(versions, selection, arguments.into or (target.name, ""), advance)
    if not arguments.dry_run:
        with _phase("restoring", len(steps), shows_bar=not arguments.json) as advance:
            steps = await target.carry_out(steps, advance)
    notes = _notes(target, steps, arguments)
    if with_earlier and arguments.at is None:
        notes.insert(0, f"{with_earlier} of these objects have earlier versions in the trash. {_LAST_MAY_BE_BAD}")
    if arguments.json:
        actions = [
            _fields(one.version) | {"action": one.action, "bucket": one.bucket, "to": one.key, "error": one.error}
            for one in steps
        ]
        print(json.dumps({"dry_run": arguments.dry_run, "actions": actions, "notes": notes}))
    else:
        _print_steps(steps, is_dry_run=arguments.dry_run)
        print(*notes, sep="\n", end="\n" if notes else "")
    return EXIT_TROUBLE if any(one.action == FAILED for one in steps) else EXIT_OK


@contextmanager
def _phase(label: str, total: int, *, shows_bar: bool) -> Iterator[Callable[[int], None]]:
    """Yield a function that counts finished objects. After Ctrl-C, say how many there were."""
    done = 0

    def count(objects: int) -> None:
        nonlocal done
        done += objects
        advance(objects)

    try:
        with progress(label, total, shows_bar, counts_items=True) as advance:
            yield count
    except asyncio.CancelledError:
        text = f"interrupted after {label} {done} of {total} objects: run the same command again to continue"
        complain("rmb-peer bridge", text)
        raise


def _why_nothing(target: TargetBucket, at: datetime | None) -> str:
    if at is None:
        return (
            f"the trash of {target.name} has no such deleted object: see `rmb-peer bridge trash`. "
            "To get an earlier version of an object that exists, add --at TIME. "
            "A key outside the subscription's `prefix` needs --into"
        )
    return f"{target.name} and its trash have no such object from that time: see `rmb-peer bridge trash`"


def _notes(target: TargetBucket, steps: Sequence[Step], arguments: argparse.Namespace) -> list[str]:
    """Return what the result may lack, and what the bridge will do with it."""
    notes = []
    if arguments.at and arguments.at < datetime.now(UTC) - timedelta(days=target.trash_days):
        notes.append(f"That time is more than `trash-days` ({target.trash_days}) ago, so versions may be missing.")
    if arguments.into is None and arguments.at:
        notes.append("Objects that were created after that time stay. With --into, they are left out.")
    if arguments.into is None and any(one.action in (RESTORE, REPLACE) for one in steps):
        notes += [_SOURCE_LACKS, _SOURCE_DIFFERS, _WHAT_LASTS]
    return notes


def _print_steps(steps: Sequence[Step], *, is_dry_run: bool) -> None:
    rows = [
        (one.action, _second(one.version.written), bytes_text(one.version.size), f"{one.bucket}/{one.key}", one.error)
        for one in steps
        if one.action != KEEP
    ]
    print_rows(("action", "written", "size", "object", "error"), rows, (2,))
    counts = Counter(one.action for one in steps)
    print(
        f"{'dry run, nothing was changed; to restore' if is_dry_run else 'restored'}: "
        f"{counts[RESTORE] + counts[REPLACE]}, of which {counts[REPLACE]} move the current version to the trash; "
        f"already there: {counts[KEEP]}; failed: {counts[FAILED]}"
    )


def _fields(one: Stored) -> dict[str, Any]:
    removed = one.left and one.left.isoformat()
    return {"key": one.key, "bytes": one.size, "written": one.written.isoformat(), "removed": removed}


def _second(time: datetime) -> str:
    return f"{time:%Y-%m-%dT%H:%M:%SZ}"


def _exact(time: datetime | None) -> str:
    return f"{time:%Y-%m-%dT%H:%M:%S.%fZ}" if time else ""
