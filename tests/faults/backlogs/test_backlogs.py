"""All rows at their small size, and the comparison that judges them."""

import sys

import pytest

from tests.faults.backlogs.records import violations
from tests.faults.backlogs.table import ROWS, failed_rows
from tests.support.waiting import PATIENCE_S

pytestmark = pytest.mark.slow


@pytest.mark.release
@pytest.mark.timeout(8 * PATIENCE_S)
@pytest.mark.skipif(sys.platform != "linux", reason="only on Linux does px know what a pipe's reader has read")
async def test_every_backlog_reaches_a_slow_reader_once_and_in_order(tmp_path_factory):
    """The rows share one test, so that their waits overlap."""
    assert await failed_rows(ROWS, tmp_path_factory.mktemp("rows"), is_small=True) == {}


@pytest.mark.parametrize(
    ("recorded", "is_ordered", "found"),
    [
        ("b 3,a 1,a 2", True, []),
        ("a 1,b 3", True, ["1 lost, first 'a 2'"]),
        ("a 1,a 2,b 3,a 1", False, ["1 repeated, first 'a 1'"]),
        ("a 1,a,a 2,b 3", True, ["1 damaged, first 'a'"]),
        ("a 2,b 3,a 1", True, ["1 overtaken, first 'a 1'"]),
        ("a 2,b 3,a 1", False, []),
    ],
)
def test_each_violation_is_found(recorded, is_ordered, found):
    assert violations(["a 1", "a 2", "b 3"], recorded.split(","), is_ordered=is_ordered) == found
