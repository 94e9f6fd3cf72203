"""A query that runs per object or per announcement costs the same in a large bucket. Counted in SQLite's steps."""

from contextlib import closing
from dataclasses import replace

import pytest

from rmb_peer.bridges.configuration.bucket_settings import BucketSubscription
from rmb_peer.bridges.core.changes import GONE, Change
from rmb_peer.bridges.objects.lane import Lane
from rmb_peer.bridges.objects.publisher_db import HashedObject, PublishedBucket, open_published
from rmb_peer.bridges.objects.subscriber_db import HELD, LEFT, WANTED, SubscribedBucket, open_subscribed
from rmb_peer.bridges.s3.store import Version

ROWS = 2000
AUTHOR = b"a" * 32
VERSION = Version("etag", 10, 0, is_recent=True)


def root(number):
    return number.to_bytes(32, "big")


def change(number):
    return Change("tests", AUTHOR, "out", 7, number, 0, 10, root(number), f"dir/{number}"), b"signed"


def scanning(database, calls):
    """Return the names of the methods in `calls` that take enough steps to have visited most rows."""
    steps, names = [], []
    with database.look() as rows:
        rows.set_progress_handler(lambda: steps.append(1), 1)
    for method, *arguments in calls:
        steps.clear()
        method(*arguments)
        if len(steps) >= ROWS // 2:
            names.append(method.__name__)
    return names


@pytest.mark.parametrize("state", [WANTED, HELD, LEFT])
def test_a_subscriber_scans_no_table(tmp_path, state):
    with closing(open_subscribed(tmp_path)) as database:
        notes = SubscribedBucket(database, AUTHOR, BucketSubscription("out", "in"))
        notes.begin_anew(7)
        notes.note([change(number) for number in range(1, ROWS)], ROWS - 1, is_all=True)
        (one,) = notes.wanted(0, 1, 0, 10)
        with database.change() as rows:
            rows.execute("UPDATE objects SET state = ?", (state,))
        for sizes in (range(10), range(10, 11), range(11, 20)):
            Lane(notes, sizes, None, set(), batch=1, under_way=1)
        calls = [
            (notes.wanted, 0, 1, 0, 9),
            (notes.wanted, 0, 1, 11, 19),
            (notes.wanted, 0, 1, 0, 2**62),
            (notes.wanted, 0, 1, 0, 0),
            (notes.queue_ends, 10, 10),
            (
                notes.waiting_deletions,
                [replace(one, root=GONE, number=ROWS, held_etag="etag")],
                [range(10, 11)],
                [one.id],
            ),
            (lambda: notes.note([change(ROWS)], ROWS, is_all=True),),
            (notes.note_handed_on, [change(ROWS + 1)]),
            (notes.signed_changes, 0, 1),
            (notes.reconsider, "reason", one.key),
            (notes.may_be_hidden, "dir/new"),
            (notes.held, [(one, "etag")]),
            (notes.without_sidecar, 0, 2),
            (notes.find, root(ROWS)),
            (notes.etags_of, ["new"]),
            (notes.removed, one),
            (notes.keep, [("kept", "etag")]),
            (notes.examples, LEFT, 1),
            (notes.totals,),
            (notes.kept,),
            (notes.surplus,),
            (notes.outdated,),
        ]
        assert scanning(database, calls) == []


def test_a_publisher_scans_no_table(tmp_path):
    with closing(open_published(tmp_path)) as database:
        bucket = PublishedBucket(database, "out")
        bucket.note([HashedObject(str(number), VERSION, root(number)) for number in range(1, ROWS)])
        calls = [
            (bucket.compare, {"1": VERSION}),
            (bucket.backdated, {"1": VERSION}),
            (bucket.living, ["1"]),
            (bucket.note_gone, ["2"]),
            (bucket.doubt, "3"),
            (bucket.recent, 0, ROWS, 1),
            (bucket.note_compared, [1]),
            (bucket.without_sidecar, 0, 1),
            (bucket.note_sidecars, [(1, None)]),
            (bucket.changes, "tests", AUTHOR, 0, 1),
            (bucket.find_all, root(1)),
            (bucket.totals,),
        ]
        assert scanning(database, calls) == []
