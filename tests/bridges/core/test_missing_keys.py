"""When a publisher announces the deletions that a listing has found."""

from rmb_peer.bridges.core.missing_keys import MissingKeys


def test_the_deletions_of_one_listing_are_due_together():
    missing = MissingKeys()
    missing.add({"renamed": 1, "moved": 2, "deleted": 3}, {"first": 1, "second": 2, "unrelated": 4})
    assert not missing.hashed("first")
    assert missing.take_due() == []
    assert missing.hashed("second")
    assert missing.take_due() == ["renamed", "moved", "deleted"]
