"""The ledger requires one outcome, and accepts a failure only for a reason."""

import pytest

from tests.faults.lifecycle.checker import Attempt, Probe
from tests.faults.lifecycle.model import SETUP, Model, parse
from tests.faults.lifecycle.outcomes import Ledger, work

ANSWERED = {"arrived": ["acme-s1"], "outcomes": 1}
REJECTED = {"error": "error 403, not shared", "outcomes": 1}
STOLEN = {"arrived": ["acme-stranger1"], "outcomes": 1}
FORGOTTEN = {"error": "error 504, twin 7 no longer knows the message", "outcomes": 2}
UNEXPLAINED = ["unexplained-failure"]


@pytest.mark.parametrize(
    ("steps", "result", "expected"),
    [
        ("send", ANSWERED, []),
        ("send", ANSWERED | {"outcomes": 2}, ["duplicate"]),
        ("send; restore acme-r1", ANSWERED | {"arrived": ["acme-s1"] * 2}, ["duplicate"]),
        ("backup acme-s1; send; restore acme-s1", ANSWERED | {"arrived": ["acme-s1"] * 2}, []),
        ("send; backup globex-s1; arrive; restore globex-s1", FORGOTTEN, []),
        ("send; backup globex-s1; restore globex-s1", FORGOTTEN, UNEXPLAINED),
        ("backup globex-s1; send; arrive; restore globex-s1", FORGOTTEN, UNEXPLAINED),
        ("send; flush acme-r1", {}, ["no-outcome"]),
        ("send; flush acme-s1", {}, ["no-outcome"]),
        ("send; remove acme-s1", {}, ["no-outcome"]),
        ("send; flush globex-s1", {}, []),
        ("flush globex-s1; send", {}, ["no-outcome"]),
        ("send; suspend acme-s1", {}, []),
        ("send; suspend acme-s1; resume acme-s1", {}, ["no-outcome"]),
        ("send; suspend acme-s1", REJECTED, UNEXPLAINED),
        ("send; group acme-s2; restore acme-r1", REJECTED, UNEXPLAINED),
        ("send; ungroup acme-s1", REJECTED, []),
        ("send; ungroup acme-s1", REJECTED | {"error": "error 500, failed"}, UNEXPLAINED),
        ("ungroup acme-s1; group acme-s1; send", REJECTED, []),
        ("ungroup acme-s1; group acme-s1; settle; send", REJECTED, UNEXPLAINED),
        ("ungroup acme-s1; stop globex-r1; group acme-s1; settle; send", REJECTED, []),
        ("leak acme-r1; send; forge acme-s2 acme-s1 here", REJECTED, []),
        ("leak acme-r1; send; forge acme-s2 acme-s1 here", {}, ["no-outcome"]),
        ("leak acme-r1; replace-key acme-r1; send; forge acme-s2 acme-s1 here", REJECTED, UNEXPLAINED),
        ("leak acme-r1; seize acme-s1; send", STOLEN, ["wrong-site"]),
        ("follow globex-s1; leak acme-r1; seize acme-s1; send", STOLEN, []),
    ],
)
def test_a_durable_message_from_the_partner(steps, result, expected):
    """A reason counts if it arose while the message waited, or so shortly before that a site may hear of it late."""
    model = Model(SETUP)
    ledger = Ledger(model)
    attempt = Attempt(Probe("globex-s1", "hq@acme", "open", True, "acme-s1", True))
    for step in parse(steps):
        if step == ("send",):
            ledger.add(attempt)
        elif step == ("arrive",):
            attempt.arrived.append("acme-s1")
        elif step == ("settle",):
            ledger.settle()
        else:
            model.apply(step)
            ledger.note(step)
    vars(attempt).update(result)
    assert [violation.kind for violation in (*ledger.unfinished(), *ledger.wrong())] == expected


def test_work_goes_to_new_renamed_and_stopped_sites():
    """Every running site sends to every site that it may reach."""
    model = Model(SETUP + parse("add-site acme-s3 lab; rename acme-s2 depot; stop acme-s3"))
    assert {probe.destination for probe in work(model) if probe.sender == "acme-s1"} == {"lab", "depot", "hq@globex"}
