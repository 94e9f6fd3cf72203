"""A site that its own settings keep out of a topic is told what to change."""

import pytest

from rmb_peer.gateway.configuration.topic_problems import DROPPED_S, SETTLE_S, TopicProblems
from rmb_peer.gossip.closed_topics import ClosedTopics
from rmb_peer.gossip.core.tickets import SECRET_BYTES, Ticket
from rmb_peer.gossip.membership import JoinedTopic
from rmb_peer.gossip.subscribers import Subscriber
from rmb_peer.protocol.directory.facts import Membership
from rmb_peer.queues.codec.topic_messages import Subscription
from tests.gateway.test_network_groups import OWN, Site

RULE = '"*:rmb.topic*"'


@pytest.mark.parametrize(
    ("settings", "neighbors", "expected"),
    [
        ({}, [], None),
        ({"own_sites": "deny"}, [], ("error", RULE)),
        ({"own_sites": "deny"}, [], ("error", '"news=1" to `topic-members`')),
        ({"allow": ["7:pg"]}, [7], ("error", RULE)),
        ({"own_sites": "deny", "allow": ["*:rmb.topic*"]}, [], None),
        ({"allow": ["7:*"]}, [7], None),
        ({"allow": ["7:*"]}, [], ("warning", RULE)),
        ({"deny": ["*:rmb.*"]}, [], ("error", "`deny`")),
        ({"deny": ["7:*"]}, [], None),
        ({"allow": ["*:rmb.topic"]}, [7], ("warning", "*:rmb.topic*")),
        ({"allow": ["7:rmb.topic*", "8:rmb.topic"]}, [7, 8], ("warning", "*:rmb.topic*")),
        ({"allow": ["7:rmb.topic*"]}, [7, 8], None),
        ({"deny": ["*:rmb.topic.*"]}, [7], ("warning", "rmb.topic.data")),
        ({"allow": ["8:*"], "topic_members": ["news=1,@shops"]}, [], ("error", RULE)),
        ({"allow": ["8:*"], "topic_members": ["news=1,7,8"]}, [], ("warning", RULE)),
        ({"own_sites": "deny", "topic_members": ["news=1"]}, [], None),
        ({"topic_members": ["news=@shops"]}, [], ("error", "add this site")),
        ({"topic_members": ["news=7"]}, [7], None),
    ],
)
def test_settings_that_isolate_a_topic(settings, neighbors, expected, caplog):
    site = Site(**settings)
    site.tell(Membership(7, "shops"))
    closed = site.rules.closed_topics
    topic = JoinedTopic("news", closed.id_of("news"), neighbors=dict.fromkeys(neighbors))
    watch = TopicProblems(iter([0, SETTLE_S, 2 * SETTLE_S]).__next__)
    first, second, third = (watch.find([topic], closed, site.rules.access, OWN) for _ in range(3))
    assert first == []
    assert second == third
    severity, advice = expected or (None, "")
    assert [(problem.severity, advice in problem.remedy) for problem in second] == [(severity, True)] * bool(expected)
    assert caplog.text.count("a topic does not work") == (severity == "error")


def test_a_group_that_is_not_loaded_excludes_nobody():
    rules = Site(topic_members=["news=@shops"]).rules
    topic = JoinedTopic("news", rules.closed_topics.id_of("news"))
    watch = TopicProblems(iter([0, SETTLE_S]).__next__)
    assert not any(watch.find([topic], rules.closed_topics, rules.access, OWN) for _ in range(2))


@pytest.mark.parametrize(("neighbors", "codes"), [([], ["topic_without_ticket_holder"]), ([7], [])])
def test_a_ticket_that_reaches_no_other_site(neighbors, codes):
    closed = ClosedTopics([Ticket("news", bytes(SECRET_BYTES), ())])
    topic = JoinedTopic("news", closed.id_of("news"), closed.keys_of("news"), neighbors=dict.fromkeys(neighbors))
    watch = TopicProblems(iter([0, SETTLE_S]).__next__)
    _, found = (watch.find([topic], closed, Site().rules.access, OWN) for _ in range(2))
    assert [problem.code for problem in found] == codes


def test_dropped_messages_are_reported_for_a_day():
    rules = Site().rules
    topic = JoinedTopic("news", rules.closed_topics.id_of("news"))
    topic.subscribers["mine"] = Subscriber(Subscription(None, "news", "mine"), 0, dropped=3, dropped_at_s=1)
    watch = TopicProblems(iter([DROPPED_S, DROPPED_S + 1]).__next__)
    assert [len(watch.find([topic], rules.closed_topics, rules.access, OWN)) for _ in range(2)] == [1, 0]
