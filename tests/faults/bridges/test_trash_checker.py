"""The rule for a copy with a trash, on made-up contents."""

import pytest

from tests.faults.bridges.checker import Status
from tests.faults.bridges.trash_checker import TrashChecker

OLD = {"a/k": "old"}
NEW = {"a/k": "new"}


@pytest.mark.parametrize(
    ("targets", "trash", "lost"),
    [
        pytest.param([OLD, OLD], {}, [], id="unchanged"),
        pytest.param([OLD, {}], {"1/a/k": "old"}, [], id="deleted and kept"),
        pytest.param([OLD, NEW, {}], {"1/a/k": "old", "2/a/k": "new"}, [], id="both kept"),
        pytest.param([OLD, NEW, OLD], {"1/a/k": "new"}, [], id="restored and kept"),
        pytest.param([OLD, {}], {}, ["old"], id="deleted"),
        pytest.param([OLD, NEW], {}, ["old"], id="overwritten"),
        pytest.param([OLD, NEW, OLD], {"1/a/k": "old"}, ["new"], id="restored"),
        pytest.param([OLD, NEW, {}], {"1/a/k": "new"}, ["old"], id="overwritten in the trash"),
        pytest.param([OLD, {}], {"1/a/k": "damaged"}, ["old"], id="other content"),
        pytest.param([OLD, {}], {"1/b/a/k": "old"}, ["old"], id="other key"),
    ],
)
def test_every_copied_version_must_be_in_the_target_or_its_trash(targets, trash, lost):
    """The target follows its origin, so no other rule is broken. A version that was never copied does not count."""
    checker = TrashChecker("bucket", published={*OLD.items(), *NEW.items(), ("a/k", "never copied")})
    for now_s, target in enumerate(targets):
        checker.sample(now_s, Status(), target, target)
    checker.check_trash(10, targets[-1], trash)
    found = [(one.kind, one.detail.partition(": ")[2]) for one in checker.violations]
    assert found == [("lost version", repr(("a/k", digest))) for digest in lost]
