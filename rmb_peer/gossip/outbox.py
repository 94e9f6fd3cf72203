"""The send queue for the messages that this gateway publishes in one topic.

It keeps each message until a neighbor (a directly connected member of the topic) confirms receipt, and slows publishing
while too much is unconfirmed. While the gateway is cut off, it sends nothing and nothing expires.
"""

import asyncio
import math
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from rmb_peer.gossip.core.messages import Held, Stamp
from rmb_peer.gossip.core.publication import INLINE_BYTES_MAX, Publication, batches, encode_batch
from rmb_peer.gossip.large_data import FETCH_TIMEOUT_S, LargeData
from rmb_peer.gossip.membership import KEPT_S, JoinedTopic
from rmb_peer.gossip.outage import CATCH_UP_S, OutageClock
from rmb_peer.gossip.pacer import Pacer
from rmb_peer.gossip.swarm import Swarm

PAUSE_S_MIN = 0.02
PAUSE_S_MAX = 0.1
BUSY_PER_S = 400
"""Limits on how often this gateway sends a batch of its publications to a topic.

The pause between two batches is `PAUSE_S_MIN` to `PAUSE_S_MAX` seconds. It grows with the topic's total message rate,
because every member verifies one signature per gossip message. It reaches the maximum at `BUSY_PER_S` messages per
second. The values were chosen by measurement.
"""

WINDOW_BYTES = 4 * 1024 * 1024
"""Bytes of our messages in one topic that may await a neighbor's confirmation before further publishing has to wait.

It is a quarter of the size of a neighbor's message cache.
"""

KEPT_BYTES_MAX = 4 * WINDOW_BYTES
"""Maximum bytes of publications that are kept while no other gateway confirms receipt.

Beyond this the oldest are dropped, or become dead letters if an outage has delayed them.
"""

BACKLOG_WINDOW_BYTES = 2 * WINDOW_BYTES
"""Bytes of a backlog that are sent ahead of the confirmations, so that the caches do not evict them."""

WINDOW_TIMEOUT_S = 10.0
IMPATIENT_S = 60.0
"""Timeouts in seconds for backpressure, which pauses publishing while too much sent data is unconfirmed.

The pause times out if neighbors confirm less than `PROGRESS_BYTES` within `WINDOW_TIMEOUT_S`. The topic then ignores
backpressure for `IMPATIENT_S`. The timeout is needed because a pause also blocks all other topics.
"""

PROGRESS_BYTES = 8 * 1024
"""Bytes that neighbors must confirm within `WINDOW_TIMEOUT_S` to count as slow rather than stuck.

If they confirm less, publishing stops waiting for them.
"""


FETCHED_WITHIN_S = 60.0
"""Seconds to wait for the download of a large payload whose batch the neighbors have skipped, as newcomers do.

It is also the interval at which neighbors are asked for a payload that they do not download.
"""

FIRST_INQUIRY_S = 10.0
"""Seconds without a download after which the neighbors are first asked whether they already have a payload."""

LINGER_S = 60.0
"""Seconds for which Redis keeps a publication after a neighbor has confirmed it, in case both gateways crash.

At most `WINDOW_BYTES` of such publications are kept.
"""

_OVERHEAD_BYTES = 64


@dataclass(slots=True)
class _Sent:
    """A batch of publications that was broadcast as one gossip message.

    Attributes:
        stamp: the id of that message.
        large: the hashes of the payloads that are too large to include, which peers fetch separately.
        at_s: the send time, by the `OutageClock`.
        is_held: whether a neighbor has reported having it, and so needs its large payloads.
    """

    stamp: Stamp
    publications: list[Publication]
    large: list[bytes]
    at_s: float
    is_held: bool = False


class Outbox:
    """Send queue for the messages that this gateway publishes in one topic.

    It combines them into batches, and keeps each batch until a directly connected gateway (neighbor) confirms receipt.
    """

    def __init__(
        self,
        topic: JoinedTopic,
        swarm: Swarm,
        large: LargeData,
        is_cut_off: Callable[[JoinedTopic], bool] = lambda topic: False,
    ) -> None:
        self.topic = topic
        self._is_cut_off = is_cut_off
        self._clock = OutageClock(time.monotonic())
        self._was_cut_off = self._had_neighbors = False
        self._is_from_outage = False
        """Whether an outage has delayed the backlog, and not just a restart."""
        self._owed_upto = 0
        """The number of the last publication that an outage may have kept from a subscriber."""
        self._unfetched: list[Publication] = []
        self._moved_s = self._inquired_s = -math.inf
        """The monotonic times at which the oldest batch began to wait for its downloads, and of the last inquiry."""
        self._last_number = 0
        self._sent_bytes = 0
        self._swarm = swarm
        self._large = large
        self._pacer = Pacer(PAUSE_S_MIN, self.flush)
        self._flushed_at_s = time.monotonic()
        self._message_count = topic.said
        self._unsent: list[Publication] = []
        self._sent: deque[_Sent] = deque()
        self._done: deque[tuple[int, int, float]] = deque()
        """Publications that are confirmed or expired, but not yet deleted from Redis.

        Each is (sequence number, bytes counted against `WINDOW_BYTES`, monotonic time at which it was confirmed or
        expired).
        """
        self._done_bytes = 0
        self._confirmed = 0, 0
        self._size_bytes = 0
        self._no_wait_until_s = 0.0

    @property
    def is_empty(self) -> bool:
        """Whether no publication is waiting to be sent, confirmed or deleted from Redis."""
        return not (self._size_bytes or self._done or self._unfetched)

    @property
    def unconfirmed(self) -> list[Publication]:
        """The publications that no neighbor has confirmed, in order."""
        parts = (*(sent.publications for sent in self._sent), *self.topic.waiting, self._unsent)
        return [publication for part in parts for publication in part]

    @property
    def has_broken_download(self) -> bool:
        """Whether an outage has lasted so long that a neighbor may give up on a large payload, unless it is resent."""
        if not self._had_neighbors or self._clock.cut_off_s < FETCH_TIMEOUT_S / 2:
            return False
        return not all(self._large.was_served(key) for sent in self._sent for key in sent.large)

    def last_batch(self, more: Iterable[Publication] = ()) -> Stamp | None:
        """Predict the id of the last gossip message needed to send all queued publications, followed by those in
        `more`.

        Return None if the topic is not joined.
        """
        stamp = self._swarm.node.last_stamp(self.topic.id)
        count = sum(1 for publications in (self._unsent, more) for _ in batches(publications))
        return None if stamp is None else stamp._replace(number=stamp.number + len(self.topic.waiting) + count)

    def add(self, publication: Publication) -> None:
        """Queue a message that this gateway publishes, and schedule its broadcast together with the other queued
        messages.
        """
        self._last_number = publication.number
        self._unsent.append(publication)
        self._size_bytes += _weight(publication)
        self._pacer.soon()

    def resume(self, age_s: float) -> None:
        """Make the publication that was just added part of the backlog, because it dates from before a restart."""
        self._clock.delayed(self._last_number)
        self._is_from_outage |= age_s > KEPT_S + LINGER_S  # a running, connected gateway would have deleted it

    def flush(self) -> None:
        """Broadcast the queued publications immediately, except those that wait for a connection or in a backlog."""
        self._adapt_pause()
        self._retire_done()
        self._batch_unsent()
        while self.topic.waiting and self._may_send():
            batch = self.topic.waiting.popleft()
            light = list(self._without_large_data(batch))
            self._swarm.broadcast(self.topic.id, self.topic.seal(encode_batch(light)))
            stamp = self._swarm.node.last_stamp(self.topic.id)
            if stamp is not None:  # None while the gateway is shutting down
                large = [each.reference.blake3 for each in light if each.reference is not None]
                if not self._sent:
                    self._moved_s = time.monotonic()
                self._sent.append(_Sent(stamp, batch, large, self._clock.now_s))
                self._sent_bytes += sum(map(_weight, batch))

    def look_after(self) -> None:
        """Keep a backlog available to neighbors, and send more of it. Call this regularly."""
        self._clock.fetched_s = max((self._requested_s(sent) for sent in self._sent if sent.large), default=-math.inf)
        self._retire_done()
        while self._sent and self._is_passed_over(self._sent[0]):
            self._give_up_oldest()
        if self._clock.backlog_upto or self.topic.waiting or time.monotonic() < self._clock.fetched_s + CATCH_UP_S:
            self.topic.stays_until_s = time.monotonic() + KEPT_S
            self.flush()
        if self._clock.take_renewal():
            for sent in self._sent:
                self._swarm.renew(self.topic.id, sent.stamp)
                for key in sent.large:
                    self._large.renew(key, self.topic.id)

    def take_excess(self) -> list[Publication]:
        """Remove the oldest publications beyond `KEPT_BYTES_MAX`, and return those that an outage has delayed."""
        self._retire_done()
        delayed = []
        while self._size_bytes > KEPT_BYTES_MAX and (self._sent or self.topic.waiting or self._unsent):
            self._batch_unsent()
            was_offered = bool(self._sent) and self._clock.now_s - self._sent[0].at_s > CATCH_UP_S
            if (self._was_cut_off or self._is_from_outage) and (self._had_neighbors or not was_offered):
                delayed += self._take_oldest()
            else:
                self._give_up_oldest()
        return delayed

    def take_unfetched(self) -> list[Publication]:
        """Remove and return the publications that were given up although another site was waiting for them."""
        unfetched, self._unfetched = self._unfetched, []
        return unfetched

    def take_inquiry(self) -> list[bytes]:
        """Return the hashes of the payloads for which `LargeData.find_copies` is due."""
        now_s = time.monotonic()
        if not self._sent or not self._sent[0].is_held or now_s < self._inquired_s + FETCHED_WITHIN_S:
            return []
        if now_s < max(self._moved_s, self._requested_s(self._sent[0])) + FIRST_INQUIRY_S:
            return []
        self._inquired_s = now_s
        return [key for sent in self._sent if sent.is_held for key in sent.large]

    def send_again(self) -> None:
        """Queue again the published messages whose receipt no other gateway has confirmed.

        Called after the topic was rejoined.
        """
        self._unsent = self.withdraw()
        self._size_bytes = sum(map(_weight, self._unsent))
        self._pacer.soon()

    def withdraw(self) -> list[Publication]:
        """Remove and return the publications that no neighbor has confirmed."""
        withdrawn = self.unconfirmed
        self._unsent = []
        self._sent.clear()
        self.topic.waiting.clear()
        self._size_bytes = self._sent_bytes = 0
        return withdrawn

    def confirm(self, held: Held) -> None:
        """Record that a directly connected gateway has received our gossip messages, so that they need not be resent.

        `held` is that gateway's report of the range of our messages that it has. A range beyond what we have sent is
        ignored.
        """
        if self._sent and held.first <= held.upto:
            _, life, last = self._sent[-1].stamp
            if held.incarnation == life and held.upto <= last:
                self._confirmed = max(self._confirmed, (life, held.upto))
                for sent in self._sent:
                    sent.is_held |= held.first <= sent.stamp.number <= held.upto

    def take_done(self) -> list[int]:
        """Remove and return the sequence numbers of the published messages that can now be deleted from Redis.

        A message is done once another gateway has confirmed it or it has expired. It can be deleted `LINGER_S` later.
        If the done messages exceed `WINDOW_BYTES`, the oldest are returned sooner.
        """
        self._retire_done()
        done = []
        before_s = time.monotonic() - LINGER_S
        while self._done and (self._done[0][2] <= before_s or self._done_bytes > WINDOW_BYTES):
            number, weight, _ = self._done.popleft()
            self._done_bytes -= weight
            done.append(number)
        return done

    async def room(self) -> None:
        """Wait until at most `WINDOW_BYTES` of our publications in this topic await a neighbor's confirmation.

        The wait also ends if confirmations stall for `WINDOW_TIMEOUT_S`.
        """
        began_s = time.monotonic()
        began_bytes = self._size_bytes
        while self._size_bytes > WINDOW_BYTES and (self.topic.neighbors or self.topic.search.is_looking):
            if began_s < self._no_wait_until_s or (self._is_from_outage and self._was_cut_off):
                return
            await asyncio.sleep(PAUSE_S_MIN)
            self._retire_done()
            if self._size_bytes <= began_bytes - PROGRESS_BYTES:
                began_s = time.monotonic()
                began_bytes = self._size_bytes
            elif time.monotonic() > began_s + WINDOW_TIMEOUT_S:
                self._no_wait_until_s = time.monotonic() + IMPATIENT_S

    def _adapt_pause(self) -> None:
        now_s = time.monotonic()
        per_s = (self.topic.said - self._message_count) / max(now_s - self._flushed_at_s, PAUSE_S_MIN)
        self._flushed_at_s = now_s
        self._message_count = self.topic.said
        self._pacer.pause_s = max(PAUSE_S_MIN, PAUSE_S_MAX * min(1.0, per_s / BUSY_PER_S))

    def _without_large_data(self, batch: list[Publication]) -> Iterator[Publication]:
        for each in batch:
            if len(each.data) > INLINE_BYTES_MAX:
                yield each._replace(data=b"", reference=self._large.keep(self.topic.seal(each.data), self.topic.id))
            else:
                yield each

    def _batch_unsent(self) -> None:
        if self._unsent:
            last = self.topic.waiting.pop() if self.topic.waiting else []
            self.topic.waiting.extend(batches(last + self._unsent))
            self._unsent = []

    def _may_send(self) -> bool:
        return not self._was_cut_off and (not self._clock.backlog_upto or self._sent_bytes < BACKLOG_WINDOW_BYTES)

    def _check_connection(self) -> None:
        is_cut_off = self._is_cut_off(self.topic)
        self._had_neighbors |= bool(self.topic.neighbors)
        self.topic.has_audience |= bool(self.topic.neighbors)
        self._clock.advance(time.monotonic(), is_cut_off=is_cut_off, has_neighbors=bool(self.topic.neighbors))
        if is_cut_off and self._size_bytes:
            self._clock.delayed(self._last_number)
            self._is_from_outage |= not self.topic.search.is_looking  # a starting gateway has no relay either
        elif not self._clock.backlog_upto:
            self._is_from_outage = False
        is_long_outage = self._clock.cut_off_s > CATCH_UP_S
        is_awaited = self.topic.has_audience and (self._is_from_outage or is_long_outage)
        if is_awaited or (is_long_outage and not self.topic.subscribers):
            self._owed_upto = max(self._owed_upto, self._clock.backlog_upto)
        if self._was_cut_off and not is_cut_off:
            self.topic.search.wake()
        self._was_cut_off = is_cut_off

    def _retire_done(self) -> None:
        self._check_connection()
        while self._sent:
            sent = self._sent[0]
            is_confirmed = sent.stamp[1:] <= self._confirmed
            is_skipped = is_confirmed and not self._is_wanted(sent)
            if is_confirmed and all(map(self._large.was_served, sent.large)):
                self._clock.confirmed(sent.publications[-1].number)
                self._finish(self._take_oldest())
            elif self._clock.now_s - sent.at_s > (FETCHED_WITHIN_S if is_skipped else KEPT_S):
                self.topic.has_audience = bool(self.topic.neighbors)
                self._give_up_oldest()
            else:
                return
            self._moved_s = time.monotonic()

    def _is_wanted(self, sent: _Sent) -> bool:
        is_owed = sent.publications[0].number <= self._owed_upto
        return is_owed or sent.is_held or self._requested_s(sent) > -math.inf

    def _requested_s(self, sent: _Sent) -> float:
        return max(map(self._large.requested_s, sent.large), default=-math.inf)

    def _is_passed_over(self, oldest: _Sent) -> bool:
        """Return whether peers download only later payloads. That stops the clock, so this batch would never expire."""
        is_confirmed = oldest.stamp[1:] <= self._confirmed
        return is_confirmed and self._clock.fetched_s > max(self._moved_s, self._requested_s(oldest)) + CATCH_UP_S

    def _give_up_oldest(self) -> None:
        """Remove the oldest batch. What no neighbor has of it becomes dead letters if it was wanted."""
        sent = self._sent[0] if self._sent else None
        batch = self._take_oldest()
        lacking = batch
        if sent is not None and sent.stamp[1:] <= self._confirmed:
            large = (each for each in batch if len(each.data) > INLINE_BYTES_MAX)
            lacking = [each for each, key in zip(large, sent.large, strict=True) if not self._large.was_served(key)]
        if sent is not None and self._is_wanted(sent):
            self._unfetched += lacking
            numbers = {each.number for each in lacking}
            batch = [each for each in batch if each.number not in numbers]
        else:
            self.topic.counts["unconfirmed"] += len(lacking)
        self._finish(batch)

    def _take_oldest(self) -> list[Publication]:
        if self._sent:
            batch = self._sent.popleft().publications
            self._sent_bytes -= sum(map(_weight, batch))
        else:
            batch = self.topic.waiting.popleft()
        self._size_bytes -= sum(map(_weight, batch))
        return batch

    def _finish(self, batch: list[Publication]) -> None:
        for publication in batch:
            weight = _weight(publication)
            self._done_bytes += weight
            self._done.append((publication.number, weight, time.monotonic()))


def _weight(publication: Publication) -> int:
    """Return the bytes that a publication counts against `WINDOW_BYTES`, the limit on unconfirmed data.

    A large payload counts only a quarter of its size. Peers fetch such payloads separately, and keep them in a larger
    cache.
    """
    size_bytes = len(publication.data)
    return _OVERHEAD_BYTES + (size_bytes if size_bytes <= INLINE_BYTES_MAX else size_bytes // 4)
