"""The model, the generator and the shrinker."""

import re
from collections import Counter
from pathlib import Path

import pytest

from tests.faults.lifecycle.model import JOINS, SETUP, Model, feasible, network_of, parse, written
from tests.faults.lifecycle.sequences import KINDS, OUTAGES, generate, shrink

REPLACE = "add-relay acme-r2; promote acme-r2; remove-relay acme-r1"
ABSENT = "add-site acme-s3 lab; group acme-s3; stop acme-s3"


@pytest.mark.parametrize("name", ["model", "checker", "outcomes", "sequences"])
def test_independent_of_the_product(name):
    """The pure files import only each other and the standard library."""
    source = Path(__file__).with_name(f"{name}.py").read_text()
    imported = re.findall(r"(?m)^\s*(?:from|import) ((?:rmb_peer|relay|tests)\S*)", source)
    assert set(imported) <= {"tests.faults.lifecycle.model", "tests.faults.lifecycle.checker"}


@pytest.mark.parametrize(
    ("actions", "stranded"),
    [
        (REPLACE, []),
        (f"stop acme-s2; {REPLACE}", ["acme-s2"]),
        (f"stop acme-s2; {REPLACE}; start acme-s2", []),
        (f"stop acme-s2; {REPLACE}; stop acme-r1; start acme-s2", ["acme-s2"]),
        ("move acme-r1", ["acme-s1", "acme-s2"]),
        ("move acme-r1; repair acme-s1", ["acme-s2"]),
        ("add-relay acme-r2; move acme-r1", []),
        ("copy acme-r1; tls acme-r1 ca; flush acme-r1", []),
    ],
)
def test_stranded_sites(actions, stranded):
    """A site is stranded only if nothing at an address that it knows has told it of a present relay."""
    assert [site.id for site in Model(SETUP + parse(actions)).stranded()] == stranded


@pytest.mark.parametrize(
    "text",
    [
        "stop acme-r1; rename acme-s1 lab",
        "rename acme-s1 shop",
        "revoke acme fleet; join acme-s3 fleet",
        "add-relay acme-r2; remove-relay acme-r1",
        "add-relay acme-r2; stop acme-r2; restore acme-r1",
        "add-site acme-s3 lab; stop acme-s3; restore acme-r1; group acme-s3",
        "leak acme-r1; seize acme-s1; recovery-key acme",
        "stop globex-r1; move acme-r1; stop acme-r1; start globex-r1; move globex-r1",
        "replace-key acme-r1",
        "recovery-key acme; replace-key acme-r1; join acme-s3 fleet",
        "recovery-key acme; add-relay acme-r2; replace-key acme-r1; promote acme-r2",
        "recovery-key acme; add-relay acme-r2; backup acme-r2; replace-key acme-r1; restore-over acme-r2",
        "recovery-key acme; leak acme-r1; forge acme-s1 acme-s2 here; group acme-s2",
        "invite-fleet globex till-*; enrol globex-s2 till-1; enrol globex-s3 till-2; enrol globex-s4 till-3",
    ],
)
def test_impossible_actions(text):
    """An action that the manual rejects, or whose result it leaves open, is not drawn."""
    assert feasible(parse(text)) == parse(text)[:-1]


@pytest.mark.parametrize(
    ("actions", "repeats"),
    [
        ("group acme-s2; ungroup acme-s2; wipe acme-r1", "ungroup acme-s2"),
        ("add-relay acme-r2; group acme-s2; restore acme-r1", ""),
        (f"{ABSENT}; restore acme-r1", ""),
        (f"{ABSENT}; restore acme-r1; start acme-s3", "add-site acme-s3 lab; group acme-s3"),
        (f"{ABSENT}; remove acme-s3; restore acme-r1", "remove acme-s3"),
    ],
)
def test_what_the_operator_repeats(actions, repeats):
    """A lost withdrawal is repeated at once, and a grant when the relay knows the site again."""
    assert written(Model(SETUP + parse(actions)).repeats) == repeats


def risks(actions):
    """The rare situations that a sequence reaches."""
    model = Model(SETUP)
    for action in actions:
        model.apply(action)
        network = network_of(action[1])
        sites = model.sites_of(network)
        if model.seized:
            name = model.sites[action[1]].name
            if any(site.running and site.admitted and model.has_pinned(site, network, name) for site in sites):
                yield "a thief's key against a pin"
        if action[0] in JOINS and any(site.missing and model.is_shared(site) for site in sites):
            yield "a join while a shared site is missing"
        if any(change[0] == "ungroup" for change in model.repeats) and not any(site.running for site in sites):
            yield "a withdrawal that no gateway returns"
        if action[0] == "wipe" and len(model.relays_of(network)) == 1:
            yield "the only relay starts empty"


@pytest.mark.release
def test_the_generator_reaches_rare_situations():
    """A campaign of 60 sequences can expect each of them."""
    reached = Counter(risk for seed in range(300) for risk in set(risks(generate(seed, 12))))
    assert len(reached) == 4
    assert min(reached.values()) >= 10, reached


def test_generated_sequences():
    """Sequences have their length, can be replayed, and together contain every action."""
    sequences = [generate(seed, 12) for seed in range(30)]
    assert {action[0] for actions in sequences for action in actions} == {*KINDS, *OUTAGES}
    whole = [actions for actions in sequences if actions[-1][0] != "seize"]
    assert {sum(action[0] not in OUTAGES for action in actions) for actions in whole} == {12}
    assert feasible(parse(written(sequences[0]))) == sequences[0] == generate(0, 12)


def test_skipped_kinds():
    """Only the given kinds are drawn, and the sequence ends when none is possible."""
    assert sorted(generate(1, 12, ["revoke"])) == parse("revoke acme fleet; revoke globex fleet")


def test_shrinking():
    """What remains is the cause and its prerequisites; no candidate is impossible or runs twice."""
    tried = []

    def fails(actions):
        assert actions == feasible(actions)
        assert actions not in tried
        tried.append(actions)
        return Model(SETUP + actions).stranded()

    long = parse(f"group acme-s2; stop acme-s2; end acme; copy globex-r1; {REPLACE}; partner acme; flush acme-s1")
    assert written(shrink(long, lambda candidates: next(filter(fails, candidates), None))) == f"stop acme-s2; {REPLACE}"


def test_a_forged_end_is_undone_only_with_an_earlier_recovery_key():
    """A partner waits for a replacement only if it has pinned a recovery key."""
    theft = "leak acme-r1; forge acme-s1 globex here"
    assert Model(SETUP + parse(f"recovery-key acme; {theft}; replace-key acme-r1")).partners
    late = Model(SETUP + parse(f"{theft}; recovery-key acme; replace-key acme-r1"))
    assert not late.partners
    assert late.repeats == [("end", "acme")]
