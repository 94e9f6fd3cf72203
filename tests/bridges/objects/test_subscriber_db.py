"""The notes of a subscription: what a holder's word can do to them, their totals, and files of version 1."""

import sqlite3
import tomllib
from contextlib import closing
from pathlib import Path

import pytest

from rmb_peer.bridges.configuration import toml_settings
from rmb_peer.bridges.configuration.bucket_settings import BucketSubscription
from rmb_peer.bridges.core.changes import GONE, Change
from rmb_peer.bridges.objects import publisher_db, subscriber_db
from rmb_peer.bridges.objects.database import Database
from rmb_peer.bridges.objects.subscriber_db import SubscribedBucket, Totals, open_subscribed
from rmb_peer.bridges.s3.store import Version

AUTHOR, OLD, NEW = b"a" * 32, b"o" * 32, b"n" * 32
WANTED = BucketSubscription("out", "in")


def change(number, key, root, incarnation_ns=7):
    return Change("tests", AUTHOR, "out", incarnation_ns, number, 0, 0 if root == GONE else 10, root, key), b"signed"


def wanted(notes):
    return notes.wanted(0, 100, 0, 100)


@pytest.fixture
def notes(tmp_path):
    with closing(open_subscribed(tmp_path)) as database:
        yield SubscribedBucket(database, AUTHOR, WANTED)


def test_a_deletion_waits_only_for_the_downloads_that_were_known_at_its_turn(notes):
    notes.note([change(1, "old", OLD)], 1, is_all=True)
    notes.held([(wanted(notes)[0], "etag")])
    notes.note([change(2, "old", GONE), change(3, "new", NEW)], 3, is_all=True)
    old, new = wanted(notes)
    notes.index_sizes(1, 10)
    lanes = [range(1, 11)]
    assert notes.waiting_deletions([old, new], lanes) == {old.id}
    assert not notes.waiting_deletions([old, new], lanes, [new.id])
    notes.note([change(4, "later", NEW)], 4, is_all=True)
    notes.held([(new, "etag")])
    assert not notes.waiting_deletions(wanted(notes), lanes)


def test_a_kept_copy_outlives_restarts_and_replays_until_the_source_has_it_again(tmp_path):
    with closing(open_subscribed(tmp_path)) as database:
        SubscribedBucket(database, AUTHOR, WANTED).keep([("a", "etag"), ("b", "etag")])
        notes = SubscribedBucket(database, AUTHOR, WANTED)
        notes.begin_anew(7)
        notes.note([change(1, "a", GONE)], 1, is_all=True)
        assert (notes.kept(), wanted(notes)) == (2, [])
        notes.note([change(2, "a", NEW)], 2, is_all=True)
        assert (notes.kept(), len(wanted(notes))) == (1, 1)
        assert not SubscribedBucket(database, AUTHOR, BucketSubscription("out", "in", deletes=False)).kept()


def test_a_holder_cannot_turn_time_back(notes):
    """No older version, no deleted object, no other incarnation; and the position stays the author's."""
    notes.begin_anew(7)
    notes.note([change(5, "a", NEW)], 5, is_all=True)
    notes.note_handed_on([change(9, "b", GONE)])
    notes.removed(wanted(notes)[1])
    notes.note_handed_on([change(2, "forgotten", OLD), change(4, "a", OLD), change(8, "b", OLD)])
    notes.note_handed_on([change(99, "a", OLD, incarnation_ns=6)])
    assert [(one.key, one.root) for one in wanted(notes)] == [("a", NEW)]
    assert notes.number == 5
    notes.begin_anew(7)
    notes.note_handed_on([change(4, "a", OLD)])
    assert wanted(notes)[0].root == NEW


def test_what_only_a_holder_has_told_is_kept_when_the_author_does_not_know_it(notes):
    """And it is not handed on any more."""
    notes.note_handed_on([change(1, "a", OLD), change(2, "b", OLD)])
    notes.held([(one, "etag") for one in wanted(notes)])
    assert notes.totals() == Totals(held=2, held_bytes=20)
    notes.note([change(2, "b", OLD)], 3, is_all=True)
    assert (notes.kept(), wanted(notes)) == (1, [])
    assert [number for number, _, _ in notes.signed_changes(0, 10)] == [2]
    assert notes.totals() == Totals(held=1, held_bytes=10)


def test_a_subscriber_of_version_1_fetches_nothing_again(tmp_path):
    """It reads the changes once more, to be able to hand them on."""
    with (
        closing(Database(tmp_path / subscriber_db.FILE, subscriber_db.MIGRATIONS[:1], "NORMAL")) as old,
        old.change() as rows,
    ):
        rows.execute("INSERT INTO subscriptions VALUES (1, ?, 7, 5, 1, 0)", (f"{AUTHOR.hex()} out in ",))
        rows.execute(
            "INSERT INTO objects VALUES (1, 1, 'a', 5, 1, 10, ?, '[]', '', 1, '', ?, 'e', 10, NULL)", [NEW] * 2
        )
    with closing(open_subscribed(tmp_path)) as database:
        notes = SubscribedBucket(database, AUTHOR, WANTED)
        assert notes.number == 0
        notes.note([change(5, "a", NEW)], 5, is_all=True)
        assert notes.totals() == Totals(held=1, held_bytes=10)
        assert len(notes.signed_changes(0, 10)) == 1


def test_a_publisher_of_version_1_keeps_its_numbers(tmp_path):
    """And its totals follow what is replaced and deleted."""
    with (
        closing(Database(tmp_path / publisher_db.FILE, publisher_db.MIGRATIONS[:1], "FULL")) as old,
        old.change() as rows,
    ):
        rows.execute("INSERT INTO buckets VALUES (1, 'out', 7, 5, 0, 1)")
        rows.execute("INSERT INTO objects VALUES (1, 1, 'a', 5, 'e', 10, 0, ?, '[]', 0)", (NEW,))
    with closing(publisher_db.open_published(tmp_path)) as database:
        bucket = publisher_db.PublishedBucket(database, "out")
        assert (bucket.changes("tests", AUTHOR, 0, 10), bucket.totals()) == ([change(5, "a", NEW)[0]], (1, 10))
        bucket.note([publisher_db.HashedObject("a", Version("f", 3, 0), OLD)])
        assert bucket.totals() == (1, 3)
        bucket.note_gone(["a"])
        assert bucket.totals() == (0, 0)


@pytest.mark.parametrize(("has_repaired", "repairs"), [(False, False), (True, True)])
@pytest.mark.parametrize("line", ["", "repair = true", "repair = false"])
def test_an_upgrade_keeps_the_behaviour_that_a_subscription_had(tmp_path, has_repaired, repairs, line):
    """Release 963c9577 adds the table `runs` to a database, and repairs. The publisher's key makes no difference."""
    with closing(sqlite3.connect(tmp_path / subscriber_db.FILE)) as earlier:
        earlier.executescript((Path(__file__).parents[2] / "vectors/subscribed_f54d72c.sql").read_text())
        if has_repaired:
            earlier.execute("CREATE TABLE runs (subscription INTEGER PRIMARY KEY, run INTEGER)")
    text = f'[[bridge.subscribe.buckets]]\ntwin = 1\nbucket = "out"\nlocal-bucket = "into"\n{line}'
    (subscription,) = toml_settings.read(tomllib.loads(text)).buckets.subscribe
    with closing(open_subscribed(tmp_path)) as database:
        assert SubscribedBucket(database, AUTHOR, subscription).repairs == ("true" in line if line else repairs)
