"""Error 410 for the subscribers that may have lost topic messages whose numbers are unknown."""

import logging
import math
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial

import orjson

from rmb_peer.gossip.arrivals import AUTHORS_MAX, ReceivedPublication
from rmb_peer.gossip.clock_lags import ClockLags
from rmb_peer.gossip.core.messages import Digest, PeerId, Stamp, TopicId
from rmb_peer.gossip.core.publication import Publication
from rmb_peer.gossip.core.tickets import HINT_BYTES
from rmb_peer.gossip.gap_ledger import Claim, GapLedger, Loss, Mark
from rmb_peer.gossip.membership import KEPT_S, JoinedTopic, JoinedTopics
from rmb_peer.gossip.store import Push, TopicStore, differences
from rmb_peer.gossip.subscribers import first_due
from rmb_peer.queues.base import Delivery, DeliveryResult, LocalQueues
from rmb_peer.queues.codec.topic_messages import SubscriptionInterrupted, complete, topic_message
from rmb_peer.runtime.logs import event, get_logger

CONTACT_STEP_S = 60
"""The time of the last contact is rounded down to this, so that an idle topic is written once a minute."""

DOUBT_S = 20.0
"""Seconds that a notice waits for a measurement of its publisher's clock, which can show that nothing is missing."""

SEARCH_S = 20.0
"""Seconds that a gateway with a relay is given to find a topic's members, after a start or a subscription."""

_HELD = "the gateway stopped while it replayed earlier messages: new ones may be missing"
_AWAY = "the gateway was stopped or offline for longer than messages are retained: some may be missing"
_MOVED = "the topic's ticket has changed: messages may be missing until all sites use the same one"

_LOG = get_logger("topics")


@dataclass(slots=True)
class _Watch:
    """The state of one topic with subscribers.

    Attributes:
        contact_s: Unix time at which the gateway last had a relay or a neighbor.
        hint: the public part of the topic's id at that time, in hex. It changes with the ticket.
        owed: by list, the text of a notice that is yet to be pushed.
        recalled: the ledger's marks when the gateway started.
        resumed_s: if the ledger had claims at the start, the Unix time of the first contact since; until then None.
        behind: the entries of `Subscriber.behind` from before the start, until the subscribers have them again.
        doubts: what is lost only if its publisher's clock is slow, with the Unix time at which the doubt arose.
        undated: by publisher whose clock is unknown, the first and last send time of its fetched batches.
    """

    ledger: GapLedger
    contact_s: float
    hint: str
    owed: dict[str, str] = field(default_factory=dict)
    recalled: dict[PeerId, Mark] = field(default_factory=dict)
    resumed_s: float | None = -math.inf
    behind: list[tuple[PeerId, Push]] = field(default_factory=list)
    doubts: dict[Loss, float] = field(default_factory=dict)
    undated: dict[PeerId, tuple[float, float]] = field(default_factory=dict)


class GapNotices:
    """Keeps a `GapLedger` for each topic with subscribers, stores it, and pushes the notices."""

    def __init__(
        self,
        membership: JoinedTopics,
        queues: LocalQueues,
        store: TopicStore,
        wall_clock: Callable[[], float],
        lacks: Callable[[TopicId, PeerId], bool],
        buffers: Callable[[JoinedTopic, PeerId], bool],
        ignores: Callable[[PeerId], bool],
        lags: ClockLags,
    ) -> None:
        """Create the component, without any state.

        `lacks` returns whether a publisher's messages are being fetched, `buffers` whether some have arrived and wait
        for delivery, and `ignores` whether none is expected.
        """
        self._membership = membership
        self._queues = queues
        self._store = store
        self._wall_clock = wall_clock
        self._lacks = lacks
        self._buffers = buffers
        self._ignores = ignores
        self._lags = lags
        self._watches: dict[str, _Watch] = {}
        self._stored: dict[str, bytes] = {}
        self._stored_claims: dict[str, bytes] = {}
        self._had_contact = False

    async def recall(self) -> None:
        """Load the state from Redis. Call this before any topic is joined."""
        self._stored = await self._store.gaps()
        for name, value in self._stored.items():
            began_s, contact_s, rows, owed, hint, *missed = orjson.loads(value)
            marks = {author: Mark((life, number), given_s) for author, life, number, given_s in rows}
            ledger = GapLedger(began_s, marks, away_s=self._wall_clock())
            behind = [(author, Push(*fields)._replace(value=b"")) for author, *fields in missed]
            self._watches[name] = _Watch(ledger, contact_s, hint, owed, dict(marks), behind=behind)
        self._stored_claims = await self._store.claims()
        for name, value in self._stored_claims.items():
            if watch := self._watches.get(name):
                watch.resumed_s = None
                for author, lowest, highest, at_s, offered in orjson.loads(value):
                    watch.ledger.claims[author] = Claim(tuple(lowest), tuple(highest), at_s, offered and tuple(offered))

    async def rewrite(self) -> None:
        """Store the state again, after Redis has lost data."""
        await self._store.keep_gaps(self._stored, self._stored_claims)

    def claimed(self, topic: JoinedTopic, digest: Digest) -> None:
        """Note a neighbor's digest, at the moment at which the core gets it."""
        for held in digest.entries if topic.subscribers else ():
            self._watch(topic).ledger.claimed(held, self._wall_clock())

    def delivered(self, topic: JoinedTopic, stamp: Stamp, first: Publication, *, replayed: bool) -> None:
        """Note a batch that has arrived and begins with the publication `first`."""
        if topic.subscribers:
            now_s = self._wall_clock()
            sent_s = min(first.sent_at_s + self._lags.lag_s(stamp.author), now_s) if replayed else now_s
            ledger = self._watch(topic).ledger
            if replayed and not self._lags.knows(stamp.author):  # a slow clock can make it pass for history
                self._doubt(self._watch(topic), stamp.author, sent_s)
            mark = ledger.marks.get(stamp.author, Mark())
            loss = ledger.delivered(stamp, sent_s, now_s)
            if not mark.given_s:
                _count_lost_start(topic, stamp.author, first)
            if loss and first.number > 1:
                _note_unmeasured_jump(topic, stamp.author, first, mark)
                self._owe(topic, loss._replace(after_s=max(loss.after_s, first.local_s(first.epoch, now_s))))
            elif first.previous_at_ms and self._may_follow_a_gap(topic, stamp.author, first):
                # One can have been dropped before any site saw it. `first_due` covers a younger epoch or run.
                began_s = max(first.local_s(at_ms, now_s) for at_ms in (first.epoch, first.run))
                self._owe(
                    topic, Loss(stamp.author, max(mark.given_s, began_s), first.local_s(first.previous_at_ms, now_s))
                )

    def not_found(self, topic: JoinedTopic, author: PeerId, arrival: ReceivedPublication) -> None:
        """Note that no peer has supplied a publication's large data. Its number stays free, since it may be resent."""
        if (arrival.life, arrival.batch) > self._watch(topic).recalled.get(author, Mark()).batch:
            sent_s = arrival.publication.sent_at_s if arrival.replayed else self._wall_clock()
            self._owe(topic, Loss(author, 0.0, sent_s))

    async def look_after(self, written: Callable[[], Awaitable[None]], *, has_relay: bool) -> None:
        """Push the notices that are due, and store the state. `written` waits until the lists have what has arrived."""
        rows = {}
        claims = {}
        self._had_contact |= has_relay
        for topic in self._membership.topics.values():
            in_contact = has_relay or bool(topic.neighbors)
            self._had_contact |= in_contact
            if not in_contact and (topic.counts["published"] or topic.has_published_earlier):
                topic.stays_until_s = time.monotonic() + KEPT_S  # only our digest can tell what has expired here
            if topic.subscribers:
                self._restore_behind(topic)
                self._settle_doubts(topic)
                if in_contact:
                    self._review(topic)
                if not topic.neighbors:
                    ledger = self._watch(topic).ledger
                    is_outage = self._had_contact and not has_relay
                    ledger.away_s = max(ledger.away_s, self._wall_clock() - (0 if is_outage else SEARCH_S))
                marks, awaited = self._to_store(topic)
                rows[topic] = [(author, *mark.batch, mark.given_s) for author, mark in marks.items()]
                if awaited:
                    claims[topic.name] = orjson.dumps([(author, *claim) for author, claim in awaited.items()])
        self._watches = {topic.name: self._watch(topic) for topic in rows}
        await written()
        values = {}
        for topic, marked in rows.items():
            watch = self._watch(topic)
            await self._push(topic, watch.owed)
            owed = {name: _HELD for name, subscriber in topic.subscribers.items() if subscriber.held} | watch.owed
            for loss in watch.doubts:  # a restart ends the wait
                self._add_notices(topic, loss, owed)
            missed = [
                (author, *push[:5], "", *push[6:])
                for subscriber in topic.subscribers.values()
                for author, push in subscriber.behind.items()
            ]
            values[topic.name] = orjson.dumps(
                (watch.ledger.began_s, watch.contact_s, marked, owed, watch.hint, *missed)
            )
        changes = differences(self._stored, values), differences(self._stored_claims, claims)
        self._stored, self._stored_claims = values, claims
        if any(changes):
            await self._store.keep_gaps(*changes)

    def _to_store(self, topic: JoinedTopic) -> tuple[dict[PeerId, Mark], dict[PeerId, Claim]]:
        """Return the marks and claims that hold after a restart, which loses the batches that wait for delivery."""
        ledger = self._watch(topic).ledger
        marks, claims = dict(ledger.marks), dict(ledger.claims)
        for author, mark in ledger.marks.items():
            if self._buffers(topic, author):
                at = topic.positions.get(author)
                marks[author] = mark._replace(batch=(at.life, at.batch)) if at else Mark()
                claims.setdefault(author, Claim(mark.batch, mark.batch, mark.given_s))
        return marks, claims

    def _watch(self, topic: JoinedTopic) -> _Watch:
        if topic.name not in self._watches:
            now_s = self._wall_clock()
            self._watches[topic.name] = _Watch(GapLedger(now_s), now_s, topic.id[:HINT_BYTES].hex())
        return self._watches[topic.name]

    def _restore_behind(self, topic: JoinedTopic) -> None:
        behind = self._watch(topic).behind
        while behind:
            author, push = behind.pop()
            if subscriber := topic.subscribers.get(push.list_name):
                subscriber.behind.setdefault(author, push)

    def _may_follow_a_gap(self, topic: JoinedTopic, author: PeerId, first: Publication) -> bool:
        last = topic.positions.get(author)
        return (last is None or first.number > last.number + 1) and not self._buffers(topic, author)

    def _doubt(self, watch: _Watch, author: PeerId, sent_s: float) -> None:
        if author not in watch.ledger.marks:
            watch.doubts[Loss(author, sent_s, watch.ledger.away_s)] = self._wall_clock()
        if author in watch.undated or len(watch.undated) < AUTHORS_MAX:
            first_s, last_s = watch.undated.get(author, (sent_s, sent_s))
            watch.undated[author] = min(first_s, sent_s), max(last_s, sent_s)

    def _settle_doubts(self, topic: JoinedTopic) -> None:
        undated = self._watch(topic).undated
        for author in list(filter(self._lags.knows, undated)):
            first_s, last_s = undated.pop(author)
            if lag_s := self._lags.lag_s(author):
                self._owe_for_start(topic, Loss(author, first_s, last_s + lag_s))
        doubts = self._watch(topic).doubts
        for loss, since_s in list(doubts.items()):
            is_measured = self._lags.knows(loss.author)
            if is_measured or abs(self._wall_clock() - since_s) >= DOUBT_S:
                del doubts[loss]
                if not is_measured or self._lags.lag_s(loss.author):
                    self._owe_for_start(topic, loss)

    def _review(self, topic: JoinedTopic) -> None:
        watch = self._watch(topic)
        now_s = self._wall_clock()
        if abs(now_s - watch.contact_s) > KEPT_S:
            for name, subscriber in topic.subscribers.items():
                if abs(now_s - subscriber.since_s) > KEPT_S:
                    watch.owed[name] = _AWAY
                    topic.uncounted.add_uncountable()
        if watch.hint != (hint := topic.id[:HINT_BYTES].hex()):
            watch.hint = hint
            watch.owed |= dict.fromkeys(topic.subscribers, _MOVED)
            topic.uncounted.add_uncountable()
        watch.contact_s = now_s - now_s % CONTACT_STEP_S
        watch.resumed_s = watch.resumed_s or now_s
        if abs(now_s - watch.resumed_s) < SEARCH_S:  # nothing is being fetched yet
            return
        for loss in watch.ledger.settle(partial(self._lacks, topic.id)):
            topic.give_up(loss.author)
            self._owe(topic, loss)

    def _owe(self, topic: JoinedTopic, loss: Loss) -> None:
        """Queue the notices of a loss that follows the publisher's last delivered message, if it has one."""
        if self._add_notices(topic, loss, self._watch(topic).owed):
            topic.note_loss(loss.author)

    def _owe_for_start(self, topic: JoinedTopic, loss: Loss) -> None:
        """Queue the notices of a loss at the start of a publisher's messages, which no later number reveals."""
        if self._add_notices(topic, loss, self._watch(topic).owed):
            topic.uncounted.add_uncountable()

    def _add_notices(self, topic: JoinedTopic, loss: Loss, owed: dict[str, str]) -> bool:
        """Add a notice to `owed` for each list that a loss concerns, and return whether there is such a list."""
        if self._ignores(loss.author) or not self._membership.closed.lists(topic.id, loss.author):
            return False
        concerned = [
            name
            for name, subscriber in topic.subscribers.items()
            if subscriber.accepts(loss.author) and loss.after_s <= subscriber.since_s < loss.before_s
        ]
        text = f"messages of twin {loss.author} may be missing"
        for name in concerned:
            if owed.setdefault(name, text) not in (text, _AWAY, _MOVED):
                owed[name] = "messages of several sites may be missing"
        return bool(concerned)

    async def _push(self, topic: JoinedTopic, owed: dict[str, str]) -> None:
        for name in list(owed):
            text = owed.pop(name)
            if name not in topic.subscribers:
                continue
            value = topic_message(topic.name, source="", number=0, error=(SubscriptionInterrupted.code, text))
            (result,) = await self._queues.conclude((Delivery(name, complete(value), (), 0),), (), ())
            if result is DeliveryResult.DELIVERED:
                event(_LOG, logging.WARNING, "told a subscriber of a gap", topic=topic.name, list=name, reason=text)
            else:
                owed.setdefault(name, text)


def _count_lost_start(topic: JoinedTopic, author: PeerId, first: Publication) -> None:
    """Count the messages that a list was due before `first`, the first one to arrive from its publisher."""
    due = [first_due(one, author, first) for one in topic.subscribers.values() if one.accepts(author)]
    topic.counts["missed"] += first.number - min([first.number, *filter(None, due)])


def _note_unmeasured_jump(topic: JoinedTopic, author: PeerId, first: Publication, mark: Mark) -> None:
    """Note a gap before `first` that a list can measure by its last number, while the topic has none to compare."""
    position = topic.positions.get(author)
    if position is not None and position.epoch == first.epoch:
        return
    if any(one.accepts(author) and one.since_s < mark.given_s for one in topic.subscribers.values()):
        topic.uncounted.add_uncountable()
