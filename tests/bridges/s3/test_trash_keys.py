"""The names of a trash's entries."""

from datetime import UTC, datetime

import pytest

from rmb_peer.bridges.s3.trash_keys import FOLDER, Entry, key_file, name, parse

LEFT = datetime(2026, 3, 2, 10, 5, 7, 42, UTC)
WRITTEN = datetime(2026, 3, 1, 9, 0, 0, tzinfo=UTC)


def test_the_stored_format():
    assert name("a/b", LEFT, WRITTEN) == ".rhio/.rhio/trash/2026-03-02T100507.000042Z_2026-03-01T090000Z/a/b"


@pytest.mark.parametrize("key", ["a", "a_hash/b", "line\nbreak", "k" * 961])
def test_a_name_holds_its_key(key):
    assert parse(name(key, LEFT, WRITTEN)) == Entry(key, LEFT, WRITTEN)
    assert key_file(name(key, LEFT, WRITTEN)) is None


@pytest.mark.parametrize("key", ["k" * 962, "é" * 481, "folder/", "/a", "a//b"])
def test_other_keys_need_a_key_file(key):
    entry = name(key, LEFT, WRITTEN)
    assert parse(entry) == Entry(None, LEFT, WRITTEN)
    assert parse(key_file(entry)) is None


@pytest.mark.parametrize("listed", ["a", f"{FOLDER}note", f"{FOLDER}2026-13-02T100507.000042Z_2026-03-01T090000Z/a"])
def test_other_objects_are_no_entries(listed):
    assert parse(listed) is None
