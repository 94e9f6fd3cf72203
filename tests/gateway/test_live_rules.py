"""A change of groups or tables reaches what is already open, and closed topics are closed from the start."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from rmb_peer.gossip.core.tickets import Ticket
from rmb_peer.protocol.directory.facts import Membership
from rmb_peer.protocol.errors import NotAllowed
from rmb_peer.runtime.tunnel_reports import Outline, Report
from tests.gateway.test_partner_rules import SHOP, Site


def test_leaving_a_group_reviews_connections_and_topics():
    site = Site(allow=["@shops:*"])
    verdicts = []
    site.gate.watch(lambda twin: None, lambda: verdicts.append(site.gate.policy.may_continue(SHOP, "db")))
    site.rules.topics = Mock()
    site.view.tell(Membership(SHOP, "shops", False))
    assert verdicts == [False]
    site.rules.topics.review.assert_called_once_with({SHOP})


def test_a_reload_closes_a_running_topic():
    site = Site()
    site.rules.topics = Mock()
    site.reloads.reload(lambda: replace(site.reloads.config, topic_members=("news=8",)))
    site.rules.topics.close_by.assert_called_with(site.rules.closed_topics)


def test_a_ticket_closes_its_topic_from_the_start(tmp_path):
    file = tmp_path / "tickets"
    file.touch(0o600)
    file.write_text(Ticket("news", bytes(32)).to_text())
    assert Site(topic_ticket_file=str(file)).rules.closed_topics.ticket_ids


def test_a_caller_that_is_removed_from_a_served_table_may_not_finish():
    site = Site(own_sites="deny")
    site.rules.tunnels.on_report("any", Report("1", "other", "", {"serve db": ""}, False, ()).encode())

    def may_continue_with(*callers):
        tables = Outline(("serve db",), (("db", callers),))
        site.reloads.reload(lambda: replace(site.reloads.config, tables=tables))
        site.rules.restrict(site.gate)
        return site.gate.policy.may_continue(SHOP, "db")

    assert may_continue_with("7", "8")
    assert not may_continue_with("8")


@pytest.mark.parametrize("rules", [{"deny": ("kiosk:*",)}, {"allow": ("shop:sale",)}])
def test_a_new_name_in_a_rule_stops_no_allowed_caller_until_it_is_looked_up(rules):
    site = Site(allow=["7:sale"])
    site.rules.restrict(site.gate)

    def is_admitted(twin, command):
        try:
            site.gate.check_request(Mock(source=Mock(twin=twin), envelope=Mock(request=Mock(command=command))))
        except NotAllowed:
            assert not site.gate.allows(twin, command)
            return False
        return site.gate.allows(twin, command) and twin not in site.gate.outsiders

    site.reloads.reload(lambda: replace(site.reloads.config, **rules))
    assert (is_admitted(7, "sale"), is_admitted(7, "other"), is_admitted(8, "sale")) == (True, False, False)
    site.rules.restrict(site.gate)  # no site has the name
    assert not is_admitted(7, "sale")


def test_a_denial_by_id_applies_at_once_beside_a_new_name():
    site = Site(allow=["7,8:sale"])
    site.rules.restrict(site.gate)
    site.reloads.reload(lambda: replace(site.reloads.config, deny=("8,kiosk:*",)))
    assert (site.gate.allows(7, "sale"), site.gate.allows(8, "sale")) == (True, False)
