"""When a publisher announces the deletions that a listing has found."""

from rmb_peer.bridges.core.missing_keys import MissingKeys


def test_the_deletions_of_one_listing_are_due_together():
    missing = MissingKeys()
    missing.add(["renamed", "deleted"])
    assert missing.take_due(["first", "second"]) == []
    assert not missing.hashed("first")
    assert missing.take_due(["second"]) == []
    assert missing.hashed("second")
    assert missing.take_due([]) == ["renamed", "deleted"]


def test_later_uploads_hold_only_later_deletions():
    missing = MissingKeys()
    missing.add(["monday"])
    assert missing.take_due(["tuesday"]) == []
    missing.add(["sunday"])
    assert missing.take_due(["tuesday", "wednesday"]) == []
    assert missing.hashed("tuesday")
    assert missing.take_due(["wednesday"]) == ["monday"]
    assert missing.hashed("wednesday")
    assert missing.take_due(["thursday"]) == ["sunday"]
