"""Recovery from a leaked backup, with real relays and gateways."""

import sys
import tempfile
from pathlib import Path

import pytest

from tests.faults.lifecycle.campaign import LifecyclePlan
from tests.faults.lifecycle.model import feasible, parse
from tests.faults.lifecycle.programs import forking
from tests.faults.lifecycle.trial import Trial
from tests.support.forks import only_linux

pytestmark = [pytest.mark.release, pytest.mark.timeout(1500), only_linux]

FORGE = "forge acme-s2 acme-s1 here"
ACTIONS = parse(
    "recovery-key acme; leak acme-r1; invite-fleet acme till-*; enrol acme-s3 till-1; stop acme-s3;"
    f"{FORGE}; replace-key acme-r1; {FORGE}"
)


def test_a_network_recovers_from_a_leaked_backup():
    """A forged removal and group change are undone, also at the partner, and have no effect after the replacement.

    The site that joined after the leak stays, and follows although it was offline.
    """
    assert feasible(ACTIONS) == ACTIONS
    with tempfile.TemporaryDirectory(prefix="rmb-") as data, forking(Path(sys.executable).parent) as release:
        violations = Trial(release, Path(data), LifecyclePlan.settle).run(ACTIONS)
        assert not violations, f"{violations}\n{Path(data, 'commands.log').read_text()}"
