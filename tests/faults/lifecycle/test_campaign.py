"""The campaign with real relays and gateways."""

import json

import pytest

from tests.faults.__main__ import main
from tests.faults.lifecycle.sequences import FLEET, RECOVERY
from tests.support.forks import only_linux

pytestmark = [pytest.mark.release, pytest.mark.timeout(1500), only_linux]


def test_three_sequences_pass(capsys):
    """Together, these seeds draw most kinds of action, apart from those of `test_recovery.py`."""
    skip = ",".join(FLEET + RECOVERY)
    code = main(["--lifecycle", "--seed", "28", "--sequences", "3", "--skip", skip, "--shrink", "0", "--json"])
    failed = [result for result in json.loads(capsys.readouterr().out)["sequences"] if result["violations"]]
    assert not failed, json.dumps(failed, indent=1)
    assert code == 0
