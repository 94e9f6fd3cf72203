"""What tables, defaults and names in rules do not allow, without a running gateway."""

import pytest

from rmb_peer.gateway.access_control.access import Access
from rmb_peer.protocol.errors import NotAllowed
from tests.endpoint.test_gate import costly
from tests.gateway.test_partner_rules import DEPOT, OTHER, OWN, SHOP, WAREHOUSE, Site


def with_table(*words, **settings):
    site = Site(**settings)
    groups = site.reloads.config.groups_from(site.rules.groups.set_of)
    return site.rules.access.with_tables([("db", words)], groups)


def test_a_table_alone_closes_its_command():
    check = with_table("7").policy(OWN).check
    check(costly(SHOP, "db"))
    with pytest.raises(NotAllowed):
        check(costly(8, "db"))


def test_a_table_opens_no_other_command():
    access = with_table("7", allow=["8:*"])
    assert access.permits(SHOP, "db")
    assert not access.permits(SHOP, "other")


def test_a_star_in_a_table_includes_no_guest():
    access = with_table("*", "depot@acme", allow=["depot@acme:other"])
    assert [access.permits(twin, "db") for twin in (SHOP, DEPOT, WAREHOUSE)] == [True, True, False]


def test_a_caller_gets_only_the_roles_that_name_it():
    access = with_table("7", "depot@acme", allow=["depot@acme:other"])
    assert [access.allowed_as(OWN, twin, "db") for twin in (SHOP, DEPOT, 8)] == [["7", "*"], ["depot@acme"], []]


def test_own_sites_can_be_denied_without_a_rule():
    assert not Access().with_own_sites("deny").permits(SHOP, "work")


@pytest.mark.parametrize("rules", [{"allow": ["8,*@acme:*"]}, {"allow": ["*@acme:*"], "deny": ["7:*"]}])
def test_the_rules_for_own_sites_remain_without_those_for_partners(rules):
    assert not Site(**rules).rules.access.for_own_sites().permits(SHOP, "work")


def test_a_rule_for_everybody_and_a_partner_closes_other_commands():
    assert Site(allow=["*,depot@acme:status"]).allowed("work") == []


def test_a_denied_name_covers_each_twin_that_may_hold_it():
    access = Access.read([], ["porto:*"], []).resolved_by(lambda name: 7, holders_of=lambda name: [7, 8])
    assert [access.permits(twin, "work") for twin in (7, 8, 9)] == [False, False, True]


def test_a_twin_that_no_rule_allows_is_an_outsider():
    assert SHOP in Site(allow=["8:*"]).gate.outsiders
    assert OTHER in Site(allow=["*@acme:*"]).gate.outsiders


def test_a_guest_that_the_rules_do_not_know_is_not_taken_for_an_own_site():
    assert not Access().policy(OWN).admits_guest(WAREHOUSE, "work")
