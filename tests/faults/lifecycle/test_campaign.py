"""The campaign with real relays and gateways."""

import json

import pytest

from tests.faults.__main__ import main

pytestmark = [pytest.mark.long_simulation, pytest.mark.timeout(900)]


def test_a_sequence_passes(capsys):
    """A site that was offline catches up with a new relay, a new group member and a new name."""
    actions = "stop acme-s1; add-relay acme-r2; group acme-s2; rename acme-s2 lab; revoke acme fleet"
    code = main(["--lifecycle", "--replay", actions, "--json"])
    assert [result["violations"] for result in json.loads(capsys.readouterr().out)["sequences"]] == [{}]
    assert code == 0
