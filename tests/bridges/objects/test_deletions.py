"""`max-delete` over time, and the settings of a subscription that select and store objects."""

import time
import tomllib
from contextlib import closing
from dataclasses import replace

import pytest
from nacl.signing import SigningKey

from rmb_peer.bridges.configuration import toml_settings
from rmb_peer.bridges.configuration.bucket_settings import BucketSubscription, DeleteLimit
from rmb_peer.bridges.configuration.fields import BadSetting
from rmb_peer.bridges.core.changes import GONE
from rmb_peer.bridges.objects.deletions import Deletions
from rmb_peer.bridges.objects.local import LocalObjects
from rmb_peer.bridges.objects.operations import Operations, StoppedSubscription
from rmb_peer.bridges.objects.subscriber_db import SubscribedBucket, open_subscribed
from rmb_peer.bridges.objects.successors import NEW_FOR_S
from rmb_peer.bridges.s3.headers import WriteOptions
from tests.bridges.objects.test_subscriber_db import AUTHOR, NEW, change, wanted

LIMITED = BucketSubscription("out", "in", max_delete=DeleteLimit(2))


@pytest.fixture
def database(tmp_path):
    """With ten stored objects, 0 to 9."""
    with closing(open_subscribed(tmp_path)) as database:
        notes = SubscribedBucket(database, AUTHOR, LIMITED)
        notes.note([change(number + 1, str(number), NEW) for number in range(10)], 10, is_all=True)
        notes.held([(one, "etag") for one in wanted(notes)])
        yield database


def after(database, keys, time_s=0, subscription=LIMITED, root=GONE):
    """Restart, receive changes, and return the deletions that are released and the number of held ones."""
    notes = SubscribedBucket(database, AUTHOR, subscription)
    deletions = Deletions(database, notes.id, subscription)
    for key in keys:
        notes.note([change(notes.number + 1, key, root)], notes.number + 1, is_all=True)
    deletions.review(time_s)
    return "".join(one.key for one in wanted(notes) if one.root == GONE), deletions.held


def test_deletions_that_trickle_in_count_together_and_stay_held(database):
    assert after(database, "0") == ("0", 0)
    assert after(database, "1", 600) == ("01", 0)
    assert after(database, "2", 1200) == ("01", 1)
    assert after(database, "3", 100_000) == ("01", 2)


def test_deletions_of_more_than_an_hour_ago_do_not_count(database):
    assert after(database, "01") == ("01", 0)
    assert after(database, "23", 3700) == ("0123", 0)


def test_objects_that_were_never_stored_do_not_count(database):
    assert after(database, "xyz") == ("xyz", 0)


def test_only_the_counted_deletions_are_listed(database):
    assert after(database, "x0y1z2") == ("", 3)
    deletions = Deletions(database, SubscribedBucket(database, AUTHOR, LIMITED).id, LIMITED)
    assert (deletions.examples(10), deletions.examples(1)) == (["0", "1", "2"], ["0"])


async def test_confirming_held_deletions_spares_the_kept_copies_of_another_bucket(database, tmp_path):
    after(database, "012")
    restored = BucketSubscription("other", "restored")
    both = {
        one: StoppedSubscription(database, AUTHOR, LocalObjects(None, one, tmp_path)) for one in (LIMITED, restored)
    }
    both[restored].notes.keep([("last copy", "etag")])
    operations = Operations(database, None, tmp_path)
    assert (await operations.execute({"command": "confirm"}, both))["confirmed"] == 3
    assert both[restored].notes.kept() == 1
    assert (await operations.execute({"command": "confirm", "bucket": "restored"}, both))["confirmed"] == 1


def test_restoring_the_source_ends_the_hold(database):
    assert after(database, "012") == ("", 3)
    assert after(database, "012", root=NEW) == ("", 0)


@pytest.mark.parametrize("limit", [None, DeleteLimit(30, is_percent=True)])
def test_a_higher_limit_releases_what_is_held(database, limit):
    assert after(database, "012") == ("", 3)
    assert after(database, "", subscription=replace(LIMITED, max_delete=limit)) == ("012", 0)


def test_a_new_limit_holds_deletions_that_were_not_executed_yet(database):
    assert after(database, "012", subscription=replace(LIMITED, max_delete=None)) == ("012", 0)
    assert after(database, "") == ("", 3)


class Copy:
    """A subscription whose keys and contents are single characters. The content `-` is a deletion."""

    def __init__(self, database, limit, keys):
        settings = BucketSubscription("other", "copy", max_delete=DeleteLimit.parse(limit))
        self.notes = SubscribedBucket(database, AUTHOR, settings)
        self.failing = set()
        self.deletions = Deletions(database, self.notes.id, settings, self.failing)
        self.receive(keys, keys)
        self.store()

    def receive(self, keys="", contents=""):
        """Return the deletions that are released and the number of held ones."""
        for key, content in zip(keys, contents, strict=True):
            number = self.notes.number + 1
            root = GONE if content == "-" else content.encode() * 32
            self.notes.note([change(number, key, root)], number, is_all=True)
        self.deletions.review(0)
        return "".join(one.key for one in wanted(self.notes) if one.root == GONE), self.deletions.held

    def store(self):
        self.notes.held([(one, "etag") for one in wanted(self.notes) if one.root != GONE])
        return self.receive()


@pytest.mark.parametrize(
    ("limit", "contents", "at_first", "once_stored"),
    [
        pytest.param("10%", "abc", ("", 0), ("abc", 0), id="renamed"),
        pytest.param("60%", "abz", ("c", 0), ("abc", 0), id="one replaced within the limit"),
        pytest.param("50%", "abz", ("", 3), ("", 3), id="one replaced"),
        pytest.param("50%", "ayz", ("", 3), ("", 3), id="most replaced"),
        pytest.param("50%", "xyz", ("", 3), ("", 3), id="all replaced"),
        ("0%", "abc", ("", 3), ("", 3)),
        ("2", "abc", ("", 3), ("", 3)),
    ],
)
def test_a_percentage_holds_no_batch_that_only_renames_the_objects(database, limit, contents, at_first, once_stored):
    copy = Copy(database, limit, "abc")
    assert copy.receive("xyzabc", f"{contents}---") == at_first
    assert copy.store() == once_stored


def test_shared_content_does_not_hide_a_mass_deletion_of_snapshots(database):
    """Three snapshots of three objects, of which only the first differs between them."""
    copy = Copy(database, "50%", "")
    copy.receive("abcdefghi", "1xy2xy3xy")
    copy.store()
    assert copy.receive("abcdef", "------") == ("", 6)


def test_shared_content_does_not_hide_snapshots_that_are_deleted_one_by_one(database):
    copy = Copy(database, "50%", "")
    copy.receive("abcdefghi", "1xy2xy3xy")
    copy.store()
    assert copy.receive("abc", "---") == ("abc", 0)
    assert copy.receive("ef", "--") == ("abcef", 0)
    assert copy.receive("d", "-") == ("abcef", 1)


def with_equal_objects(database, keys, *, in_first_reading=True):
    copy = Copy(database, "10%", "")
    copy.notes.begin_anew(1)
    if not in_first_reading:
        copy.notes.note([], 0, is_all=True)
    copy.notes.note([change(at + 1, key, b"=" * 32) for at, key in enumerate(keys)], len(keys), is_all=True)
    copy.store()
    return copy


@pytest.mark.parametrize("is_stored", [False, True])
def test_one_new_object_is_no_successor_of_several(database, is_stored):
    copy = with_equal_objects(database, "abc")
    copy.receive("x", "=")
    if is_stored:
        copy.store()
    assert copy.receive("abc", "---") == ("", 3)


def test_a_successor_does_not_count_again_in_the_next_batch(database):
    copy = with_equal_objects(database, "abc")
    copy.receive("xa", "=-")
    assert copy.store() == ("a", 0)
    assert copy.receive("b", "-") == ("a", 1)


def test_an_object_of_the_first_reading_is_no_successor_even_if_it_is_announced_again(database):
    copy = with_equal_objects(database, "abc")
    assert copy.receive("ca", "=-") == ("", 1)


def test_the_only_other_object_with_a_content_is_its_successor_at_any_age(database):
    assert with_equal_objects(database, "ab").receive("a", "-") == ("a", 0)


def test_one_of_several_old_objects_is_no_successor(database):
    copy = with_equal_objects(database, "abc", in_first_reading=False)
    copy.deletions.review(time.time() + NEW_FOR_S + 1)
    assert copy.receive("a", "-") == ("", 1)


def with_old_objects(database, contents):
    """Store the objects in the order of `contents`, which has a character for each key."""
    copy = Copy(database, "10%", "")
    copy.receive(contents, contents.values())
    copy.store()
    copy.deletions.review(time.time() + NEW_FOR_S + 1)
    return copy


def folder(prefix):
    """Return one object with its own content, and two equal ones."""
    return {f"{prefix}1/data": "d", f"{prefix}1/mark": "=", f"{prefix}2/mark": "="}


@pytest.mark.parametrize(("old", "new"), [("inbox/", "done/"), ("", "done/2026/"), ("a/inbox/", "")])
def test_equal_objects_move_with_their_folder_at_any_age(database, old, new):
    copy = with_old_objects(database, folder(old) | folder(new))
    assert copy.receive(folder(old), "---") == ("".join(folder(old)), 0)


@pytest.mark.parametrize("late", list(folder("done/")))
def test_a_move_can_have_old_and_new_successors(database, late):
    contents = folder("inbox/") | folder("done/")
    content = contents.pop(late)
    copy = with_old_objects(database, contents)
    copy.receive([late], content)
    copy.store()
    assert copy.receive(folder("inbox/"), "---") == ("".join(folder("inbox/")), 0)


@pytest.mark.parametrize(
    ("contents", "deleted"),
    [
        pytest.param({f"{n}/consent": "=" for n in range(6)}, ["0/consent", "1/consent"], id="equal names"),
        pytest.param(folder("a/") | folder("b/"), ["a/1/mark", "a/2/mark"], id="only equal objects"),
        pytest.param(folder("a/") | folder("b/") | {"b/2/mark": "x"}, folder("a/"), id="a copy differs"),
        pytest.param(folder("a/") | folder("b/"), folder("b/"), id="the copies are deleted"),
        pytest.param(folder("a/") | folder("b/") | folder("c/"), folder("a/"), id="one of three snapshots"),
        pytest.param(folder("a/") | folder("b/"), [*folder("a/"), "b/2/mark"], id="a copy is deleted too"),
        pytest.param(
            folder("a/") | {"b/1/data": "d", "c/1/mark": "=", "c/2/mark": "="}, folder("a/"), id="another folder"
        ),
        pytest.param(
            {"a/x": "x", "a/mark": "=", "b/y": "y", "b/mark": "=", "c/x": "x", "c/y": "y", "c/mark": "="},
            ["a/x", "a/mark", "b/y", "b/mark"],
            id="one copy for two",
        ),
    ],
)
def test_old_equal_objects_do_not_pass_for_a_move(database, contents, deleted):
    copy = with_old_objects(database, contents)
    assert copy.receive(deleted, "-" * len(deleted)) == ("", len(deleted))


@pytest.mark.parametrize(
    "batches",
    [
        pytest.param(["xyzabc"], id="at once"),
        pytest.param(["xa", "yb", "zc"], id="one by one"),
        pytest.param(["xy", "z", "a", "bc"], id="copies first"),
        pytest.param(["abc", "x", "yz"], id="deletions first"),
    ],
)
def test_equal_objects_can_be_renamed_twice(database, batches):
    copy = with_equal_objects(database, "abc")
    for keys in batches:
        copy.receive(keys, ["-" if key in "abc" else "=" for key in keys])
        copy.store()
    assert copy.receive() == ("abc", 0)
    assert copy.receive("uvwxyz", "===---") == ("abc", 0)
    assert copy.store() == ("abcxyz", 0)


def test_a_rename_may_omit_folder_markers(database):
    copy = Copy(database, "10%", ["a"])
    copy.receive(["d/"], "d")
    copy.store()
    with database.change() as rows:
        rows.execute("UPDATE objects SET held_size = 0 WHERE key = 'd/'")
    copy.receive(["x", "a", "d/"], "a--")
    assert copy.store() == ("ad/", 0)


def test_a_rename_counts_if_the_new_keys_are_deleted_before_they_are_stored(database):
    copy = Copy(database, "50%", "ab")
    copy.receive("xyab", "ab--")
    assert copy.receive("xy", "--") == ("", 2)


@pytest.mark.parametrize(("limit", "expected"), [("50%", ("", 1)), ("1", ("a", 0))])
def test_other_content_does_not_release_the_only_object(database, limit, expected):
    copy = Copy(database, limit, "a")
    copy.receive("a", "-")
    copy.receive("b", "b")
    assert copy.store() == expected


def test_a_deletion_is_offered_for_confirmation_while_its_successor_fails(database):
    copy = Copy(database, "50%", "a")
    copy.receive("ba", "a-")
    copy.failing.add(wanted(copy.notes)[0].id)
    assert copy.receive() == ("", 1)
    assert copy.deletions.awaits_successors
    assert copy.store() == ("a", 0)


def test_a_kept_folder_marker_causes_no_warning(database):
    notes = SubscribedBucket(database, AUTHOR, LIMITED)
    notes.keep([("folder/", "etag"), ("folder/empty", "etag")])
    assert notes.kept() == 1


def subscription(text):
    entry = f'relay = "ws://localhost"\n[[bridge.subscribe.buckets]]\ntwin = 1\nbucket = "aaa"\n{text}'
    return toml_settings.read(tomllib.loads(entry)).buckets.subscribe[0]


def test_each_element_is_one_pattern_with_two_wildcards():
    one = subscription('keys = ["Annual Report*", "a,b", "scan[1].?df"]\nexclude = ["* draft.pdf"]')
    keys = ["Annual Report 1.pdf", "a,b", "scan[1].pdf", "Report.pdf", "a", "scan1.pdf", "Annual Report draft.pdf"]
    assert [key for key in keys if not one.refusal(key, 1)] == keys[:3]


def test_settings_are_read():
    key = bytes(SigningKey(bytes(32)).verify_key)
    one = subscription(f'author = "{key.hex()}"\nmax-delete = 0\nstorage-class = "GLACIER_IR"\nencryption = "AES256"')
    assert (one.twin, one.author, one.max_delete) == (1, key, DeleteLimit(0))
    assert one.write == WriteOptions("GLACIER_IR", "AES256")
    assert subscription('max-delete = "2.5 %"').max_delete == DeleteLimit(2.5, is_percent=True)


def test_the_limit_of_the_site_is_for_subscriptions_that_set_none():
    table = '[[bridge.subscribe.buckets]]\ntwin = 1\nbucket = "{}"\n'
    text = f'max-delete = "50%"\n{table.format("aaa")}{table.format("bbb")}max-delete = 0'
    limits = [one.max_delete for one in toml_settings.read(tomllib.loads(text)).buckets.subscribe]
    assert limits == [DeleteLimit(50, is_percent=True), DeleteLimit(0)]
    assert subscription("").max_delete == DeleteLimit(50, is_percent=True)
    with pytest.raises(BadSetting, match="max-delete: expected"):
        toml_settings.read({"max-delete": "half"})


@pytest.mark.parametrize(
    "text", ["max-delete = -1", "trash-days = -1", 'max-delete = "101%"', "max-delete = 0.5", 'encryption = "yes"']
)
def test_wrong_settings_are_rejected(text):
    with pytest.raises(BadSetting, match="expected"):
        subscription(text)


def test_a_folder_marker_that_a_restore_omits_does_not_keep_the_hold(database):
    copy = Copy(database, "50%", "abc")
    copy.receive(["d/"], "d")
    copy.store()
    with database.change() as rows:
        rows.execute("UPDATE objects SET held_size = 0 WHERE key = 'd/'")
    assert copy.receive([*"abc", "d/"], "----") == ("", 4)
    assert copy.receive("abc", "abc") == ("d/", 0)


def test_forty_percent_holds_a_replacement_of_all_objects_that_is_stored_first(database):
    copy = Copy(database, "40%", "abc")
    copy.receive("xyz", "xyz")
    copy.store()
    assert copy.receive("abc", "---") == ("", 3)
