"""What may cross between two networks, and what a partner's sites are called."""

import random

import pytest

from rmb_peer.protocol.directory.facts import Removal, Suspension, fact_of
from rmb_peer.protocol.directory.partner_facts import Export, Guest, Partner, PartnerRelay, Share
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.site_names import is_full_name
from tests.support.directory import entry, key_of

GLOBEX, OTHER = Partner(key_of(1), "globex", key_of(9).hex()), Partner(key_of(2), "initech", key_of(8).hex())
EXPORT = Export(GLOBEX.key, 7, key_of(7), "warehouse")
GUEST = Guest(GLOBEX.key, 20, key_of(20), "purchasing", (1, 5))
FACTS = (GLOBEX, EXPORT, GUEST, OTHER, Guest(OTHER.key, 30, key_of(30), "purchasing", (1, 5)))


def partners(*later):
    return Directory(entry(fact, number) for number, fact in enumerate((*FACTS, *later), 1)).partners


@pytest.mark.parametrize(
    "fact",
    [
        *FACTS,
        Share(GLOBEX.key, 7),
        Share(GLOBEX.key, "shops"),
        PartnerRelay(GLOBEX.key, key_of(3), "ws://a", None, (1, 2)),
    ],
    ids=lambda fact: type(fact).__name__,
)
def test_a_fact_survives_signing(fact):
    assert type(fact_of(entry(fact))) is type(fact)


def test_only_sites_that_are_shared_with_each_other_may_cross():
    index = partners(Export(OTHER.key, 20, key_of(20), None))  # not even a wrong entry passes a guest on
    twins = (7, 8, 20, 30)
    assert [(own, guest) for own in twins for guest in twins if index.may_cross(own, guest)] == [(7, 20)]


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (GLOBEX._replace(is_active=False), "has ended"),
        (GUEST._replace(is_shared=False), "no longer shares purchasing@globex"),
        (EXPORT._replace(is_shared=False), "partner share globex 7"),
        (Suspension(7), "not shared"),
        (Removal(7, (key_of(7),)), "not shared"),
    ],
)
def test_each_side_can_end_it(change, reason):
    assert reason in partners(change).why_not(7, 20)


def test_a_name_belongs_to_one_site_of_one_partner_in_any_order():
    later = [GUEST._replace(is_shared=False, stated=(1, 9)), Guest(GLOBEX.key, 21, key_of(21), "purchasing", (1, 6))]
    entries = [entry(fact, number) for number, fact in enumerate((*FACTS, *later), 1)]
    for seed in range(10):
        random.Random(seed).shuffle(entries)
        index = Directory(entries).partners
        assert list(map(index.label, (20, 21, 30))) == ["20@globex", "purchasing@globex", "purchasing@initech"]
        assert index.shared_by(GLOBEX.key) == {21}


@pytest.mark.parametrize("text", ["a", "@a", "a@", "a@b@c", "7@a", "a@B", "a@b\n", 7])
def test_what_is_no_full_name(text):
    assert is_full_name("warehouse@acme")
    assert not is_full_name(text)
