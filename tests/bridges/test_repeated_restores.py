"""A restored target gets all that it lacks, also after another restore or a change of the filter."""

import shutil

import pytest

from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.core.start import ALL, NEW
from tests.bridges.test_discontinuities import copy_through
from tests.bridges.test_replication import back_up, holds, pair, recreate, restore, short_pauses, write
from tests.support.waiting import until

__all__ = ["pair", "short_pauses"]

pytestmark = pytest.mark.slow


async def restore_again(side, backup):
    shutil.rmtree(side.folder / "replaced")
    backup.rename(side.folder / "backup")
    await restore(side)


@pytest.mark.release
async def test_an_older_backup_follows_one_that_lacked_no_copy(pair):
    source, target = pair
    await write(source, [0])
    await copy_through(source, target, 1)
    back_up(target)
    older = (target.folder / "backup").rename(target.folder / "older")
    await write(source, [1])
    await copy_through(source, target, 2)
    back_up(target)
    await write(target, [9], "s.local")
    async with target.following(source, "s.>") as follower:
        await until(lambda: "S" in follower.copies and follower.copies["S"].progress.local == {"S": 3})
        await restore(target)
        await until(lambda: follower.copies["S"].progress.local == {"S": 2})
        await follower.copies["S"].save()
    await restore_again(target, older)
    await write(source, [2])
    async with target.following(source, "s.>"):
        await holds(target, range(3))


@pytest.mark.ci_rows("wider filter")
@pytest.mark.parametrize(
    "steps", [["s.>"], ["s.*.a", "s.>"], ["share"]], ids=["wider filter", "two wider filters", "wider share"]
)
async def test_only_subjects_that_were_always_copied_count_as_expired(pair, steps):
    source, target = pair
    await recreate(target, duplicate_window=10**8)
    for number, subject in enumerate(("s.a.a", "s.b.a", "s.b.b", "s.a.a")):
        await write(source, [number], subject)
    source.publish(Publication("s.a.a" if steps == ["share"] else "s.>", "S", None))
    await copy_through(source, target, 4, "s.>" if steps == ["share"] else "s.a.a")
    await target.connection.api("STREAM.PURGE.S", {"keep": 1})
    back_up(target)
    source.publish(Publication("s.>", "S", None))
    for last, step in enumerate(steps, 4):
        await write(source, [last], "s.a.a")
        await copy_through(source, target, last + 1, step.replace("share", "s.>"))
    await restore(target)
    async with target.following(source, "s.>"):
        await holds(target, [3, 1, 2, *range(4, last + 1)])


@pytest.mark.ci_rows("True")
@pytest.mark.parametrize("is_new", [False, True])
async def test_a_filter_that_returns_gets_what_a_restore_has_lost_meanwhile(pair, is_new):
    source, target = pair
    await recreate(target, duplicate_window=10**8)
    options = {"start": NEW} if is_new else {}
    await write(source, [0], "s.b")
    async with target.following(source, "s.>", **options) as follower:
        await until(lambda: "S" in follower.copies and follower.copies["S"].confirmed == 1)
        await write(source, [1], "s.b")
        await write(source, [2])
        await until(lambda: follower.copies["S"].confirmed == 3)
        back_up(target)
        await write(source, [3], "s.b")
        await until(lambda: follower.copies["S"].confirmed == 4)
    await write(source, [4])
    await copy_through(source, target, 5, "s.a")
    await restore(target)
    before = [1, 2, 4] if is_new else [0, 1, 2, 4]
    await write(source, [5])
    await copy_through(source, target, 6, "s.a")
    await write(source, [6], "s.b")
    async with target.following(source, "s.>", **options):
        await holds(target, [*before, 5, 3, 6])


@pytest.mark.ci_rows("s.b")
@pytest.mark.parametrize("first", ["s.>", "s.b"])
async def test_a_wider_filter_notices_what_only_an_earlier_one_has_lost(pair, first):
    """The filter changes in the same stop as the restore, so the first one never sees that."""
    source, target = pair
    await recreate(target, duplicate_window=10**8)
    await write(source, [0], "s.b")
    await copy_through(source, target, 1, first)
    back_up(target)
    await write(source, [1], "s.b")
    await copy_through(source, target, 2, first)
    await restore(target)
    await write(source, [2, 3])
    await copy_through(source, target, 4, "s.a")
    await write(source, [4])
    async with target.following(source, "s.>"):
        await holds(target, [0, 2, 3, 1, 4])


@pytest.mark.release
async def test_a_filter_that_returns_repeats_nothing_that_the_backup_had(pair):
    source, target = pair
    await recreate(target, duplicate_window=10**8)
    await write(source, [0], "s.b")
    await copy_through(source, target, 1)
    back_up(target)
    await write(source, [1])
    await copy_through(source, target, 2, "s.a")
    await restore(target)
    await write(source, [2])
    await copy_through(source, target, 3, "s.a")
    await target.connection.api("STREAM.PURGE.S")
    await write(source, [3], "s.b")
    async with target.following(source, "s.>"):
        await holds(target, [3])


@pytest.mark.release
async def test_a_restore_brings_no_history_of_subjects_that_were_added_as_new(pair):
    source, target = pair
    await recreate(target, duplicate_window=10**8)
    await write(source, [9], "s.a")
    async with target.following(source, "s.a", start=NEW) as follower:
        await until(lambda: "S" in follower.copies and follower.copies["S"].confirmed == 1)
        await write(source, [0])
        await write(source, [1], "s.b")
        await write(source, [2])
        await until(lambda: follower.copies["S"].confirmed == 4)
    await target.connection.api("STREAM.PURGE.S", {"keep": 1})
    back_up(target)
    async with target.following(source, "s.>", start=NEW) as follower:
        await until(lambda: "S" in follower.copies and follower.copies["S"].confirmed == 4)
        await until(lambda: follower.copies["S"].progress.start == ALL)
        await write(source, [3], "s.b")
        await until(lambda: follower.copies["S"].confirmed == 5)
    await restore(target)
    async with target.following(source, "s.>", start=NEW):
        await holds(target, [2, 3])


@pytest.mark.release
async def test_an_added_subject_keeps_its_start_after_a_restore(pair):
    source, target = pair
    async with target.following(source, "s.a", start=NEW) as follower:
        await until(lambda: follower.last_error, equals="")
        await write(source, [0], "s.b")
        await write(source, [1])
        await holds(target, [1])
    back_up(target)
    async with target.following(source, "s.>", start=NEW) as follower:
        await until(lambda: follower.last_error, equals="")
        await write(source, [2], "s.b")
        await holds(target, [1, 2])
    await restore(target)
    await write(source, [3])
    async with target.following(source, "s.>", start=NEW):
        await holds(target, [1, 2, 3])
