"""Finds the topics whose messages a site loses because of its own settings, programs or outages."""

import logging
import shlex
import time
from collections.abc import Callable, Iterable, Iterator, Mapping

from rmb_peer.gateway.access_control.access import Access, matches
from rmb_peer.gossip.closed_topics import ClosedTopics, Members
from rmb_peer.gossip.membership import JoinedTopic
from rmb_peer.gossip.unsent_letters import letter_command
from rmb_peer.protocol.live_sets import TwinSet
from rmb_peer.protocol.names import TOPIC_COMMAND, TOPIC_DATA_COMMAND
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.problems import Problem, Severity

SETTLE_S = 4.0
"""Seconds for which a problem must last. A gateway that starts has yet to resolve names and to find neighbors."""

DROPPED_S = 86_400.0
"""Seconds for which dropped messages are reported."""

_ANY_SITE = -1
"""A twin that only the rules for all sites match."""

_ADD_RULE = f'add "*:{TOPIC_COMMAND}*" to `allow`, or the same rule with sites of the topic in place of the first *'
_LOG = get_logger("topics")


class TopicProblems:
    """Compares the joined topics with the settings, and logs each new problem."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._since_s: dict[Problem, float] = {}
        self._logged: set[Problem] = set()

    def find(self, topics: Iterable[JoinedTopic], closed: ClosedTopics, access: Access, me: int) -> list[Problem]:
        """Return the problems that have lasted for `SETTLE_S`, and recent losses."""
        now_s = self._clock()
        lenient = access.lenient()
        found: list[Problem] = []
        losses: list[Problem] = []
        for topic in topics:
            losses += _dropped_messages(topic, now_s)
            found += _full_lists(topic)
            found += _obstacles(topic, closed, lenient, me)
        self._since_s = {problem: self._since_s.get(problem, now_s) for problem in found}
        lasting = [problem for problem, since_s in self._since_s.items() if now_s - since_s >= SETTLE_S]
        for problem in lasting:
            if problem not in self._logged and problem.severity is Severity.ERROR:
                event(_LOG, logging.WARNING, "a topic does not work", reason=problem.cause, advice=problem.remedy)
        self._logged = set(lasting)
        return lasting + losses


def unsent_messages(newest_letters: Mapping[str, str]) -> Iterator[Problem]:
    """Yield a warning for each topic in the result of `Topics.unsent_letters`."""
    for name, letter_id in sorted(newest_letters.items()):
        selection = shlex.join(("--command", letter_command(name), "--until", letter_id))
        cause = f"Messages of the topic {name!r} became dead letters, because no other site has confirmed them"
        remedy = (
            f"when its subscribers are reachable, resend them with `rmb-peer dead retry --all {selection}`. "
            "They then follow newer messages, and this site's subscribers get them twice. "
            f"To give them up, run `rmb-peer dead purge --all {selection}`"
        )
        yield Problem("topic_messages_dropped", Severity.WARNING, cause, remedy)


def warning_for_author(topic: JoinedTopic, closed: ClosedTopics, access: Access, me: int) -> str | None:
    """Return why a message that is accepted now may reach no other site, and what to do."""
    is_new = not topic.subscribers and topic.search.is_looking  # it has had no time to find a neighbor
    for problem in _obstacles(topic, closed, access.lenient(), me):
        if problem.severity is Severity.ERROR or not is_new:
            return f"{problem.cause}: {problem.remedy}"
    return None


def _obstacles(topic: JoinedTopic, closed: ClosedTopics, access: Access, me: int) -> list[Problem]:
    """Return what keeps a topic's messages from other sites now. `access` must be lenient."""
    neighbors = [peer for peer in topic.neighbors if access.permits(peer, TOPIC_COMMAND)]
    if not neighbors:
        members = closed.members_of(topic.id)
        return list(_reasons_for_isolation(topic.name, members, access, me)) or list(_lone_ticket(topic, members, me))
    if not (denied := [peer for peer in neighbors if not access.permits(peer, TOPIC_DATA_COMMAND)]):
        return []
    cause = f"This gateway's rules do not let twin {min(denied)} fetch large messages of the topic {topic.name!r}"
    remedy = f'allow {TOPIC_DATA_COMMAND} too, as "*:{TOPIC_COMMAND}*" does, and narrow any `deny` rule that covers it'
    return [Problem("topic_without_large_messages", Severity.WARNING, cause, remedy)]


def _lone_ticket(topic: JoinedTopic, members: Members | None, me: int) -> Iterator[Problem]:
    """Only a warning: a site with another ticket responds like one that is not in the topic."""
    if topic.keys is not None and members != frozenset([me]):
        cause = f"The topic {topic.name!r} reaches no other site that has the same ticket"
        remedy = "if other sites subscribe to it, compare their `topic-ticket-file` with this site's"
        yield Problem("topic_without_ticket_holder", Severity.WARNING, cause, remedy)


def _full_lists(topic: JoinedTopic) -> Iterator[Problem]:
    for name, subscriber in topic.subscribers.items():
        if subscriber.overflows:
            cause = f"The list {name!r} has no room, and misses messages of the topic {topic.name!r}"
            remedy = 'check the program that reads it, or end the subscription with "exp":0 and delete the list'
            yield Problem("topic_list_full", Severity.ERROR, cause, remedy, topic.name)


def _dropped_messages(topic: JoinedTopic, now_s: float) -> Iterator[Problem]:
    for name, subscriber in topic.subscribers.items():
        if subscriber.dropped and now_s - subscriber.dropped_at_s < DROPPED_S:
            cause = f"The list {name!r} has lost {subscriber.dropped} of the messages of the topic {topic.name!r}"
            remedy = "keep its reader running, make it faster, add memory and disk space, or raise any `topic-list-max`"
            yield Problem("topic_messages_dropped", Severity.WARNING, cause, remedy)


def _reasons_for_isolation(name: str, members: Members | None, access: Access, me: int) -> Iterator[Problem]:
    """Yield the settings that can explain why a topic has no neighbor."""
    if isinstance(members, TwinSet) and any(group.members() is None for group in members.live):
        return
    if members is not None and me not in members:
        cause = f"The topic {name!r} reaches no other site, and its `topic-members` does not include this one"
        remedy = f"add this site (twin {me}) to that list at every member, or to a group in the list"
        yield Problem("topic_shut_out", Severity.ERROR, cause, remedy)
    others = [_ANY_SITE] if members is None else [twin for twin in members if twin != me]
    rejected = [twin for twin in others if not access.permits(twin, TOPIC_COMMAND)]
    if not rejected:
        return
    is_denied = all(access.denies(twin, TOPIC_COMMAND) for twin in rejected)
    remedy = f"narrow the `deny` rule that covers {TOPIC_COMMAND}" if is_denied else _ADD_RULE
    if rejected != others or (members is None and not is_denied and _allows_some_site(access)):
        cause = f"The topic {name!r} reaches none of the sites that this gateway's rules allow"
        yield Problem("topic_without_allowed_site", Severity.WARNING, cause, f"subscribe at one of them, or {remedy}")
    else:
        cause = f"This gateway's rules let no other site exchange the topic {name!r} with it"
        if members is None:
            remedy += f'. If the topic is only for this site, add "{name}={me}" to `topic-members` instead'
        yield Problem("topic_shut_out", Severity.ERROR, cause, remedy)


def _allows_some_site(access: Access) -> bool:
    own_rules, _, _ = access.listed()
    return any(matches(pattern, TOPIC_COMMAND) for sites, patterns in own_rules if sites for pattern in patterns)
