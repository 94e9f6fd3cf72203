"""Our publications in one topic, from when they have a number until a neighbor says that it has them."""

import asyncio
import time
from collections import deque
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from rmb_peer.gossip.core.messages import Held, Stamp
from rmb_peer.gossip.core.publication import INLINE_BYTES_MAX, Publication, batches, encode_batch
from rmb_peer.gossip.large_data import LargeData
from rmb_peer.gossip.membership import KEPT_S, Topic
from rmb_peer.gossip.pacer import Pacer
from rmb_peer.gossip.swarm import Swarm

PAUSE_S_MIN, PAUSE_S_MAX, BUSY_PER_S = 0.02, 0.1, 400
"""Between batches, while publications keep coming. Every member checks a signature for each batch, so the pause grows
with what all authors say, up to this rate. Measured."""

WINDOW_BYTES = 4 * 1024 * 1024
"""How far we run ahead of the fastest neighbor: a quarter of what neighbors keep for each other."""

KEPT_BYTES_MAX = 4 * WINDOW_BYTES
"""What waits for a first neighbor. Beyond it the core has forgotten the oldest, too."""

PATIENCE_S, IMPATIENT_S = 10.0, 60.0
"""Longest wait for room in the window; and for how long there is none after that, because other topics wait, too."""

FETCHED_WITHIN_S = 60.0
"""A neighbor that has not asked for large data by then has it from elsewhere."""

LINGER_S = 60.0
"""The store keeps up to a window of what a neighbor has for so much longer: that one may be killed, too."""

_OVERHEAD_BYTES = 64


class _Sent(NamedTuple):
    """A batch: its identity, what is in it, the hashes of its large data, and when it left (monotonic)."""

    stamp: Stamp
    publications: list[Publication]
    large: list[bytes]
    at_s: float


class Outbox:
    """Sends in batches, and knows what nobody else has."""

    def __init__(self, topic: Topic, swarm: Swarm, large: LargeData) -> None:
        """Begin empty."""
        self.topic = topic
        self._swarm, self._large = swarm, large
        self._pacer = Pacer(PAUSE_S_MIN, self.flush)
        self._flushed_at_s, self._said = time.monotonic(), topic.said
        self._unsent: list[Publication] = []
        self._sent: deque[_Sent] = deque()
        self._done: deque[tuple[int, int, float]] = deque()
        """Number, weight, and since when."""
        self._done_bytes = 0
        self._confirmed = 0, 0
        self._size_bytes = 0
        self._patient_from_s = 0.0

    @property
    def is_empty(self) -> bool:
        """Whether nothing is left to do."""
        return not (self._size_bytes or self._done)

    @property
    def unconfirmed(self) -> list[Publication]:
        """What no neighbor is known to have, in order."""
        return [publication for sent in self._sent for publication in sent.publications] + self._unsent

    def last_batch(self, more: Iterable[Publication] = ()) -> Stamp | None:
        """Return the highest stamp that the unsent publications, and `more` of them, can be sent with."""
        stamp = self._swarm.node.last_stamp(self.topic.id)
        count = sum(1 for publications in (self._unsent, more) for _ in batches(publications))
        return None if stamp is None else stamp._replace(number=stamp.number + count)

    def add(self, publication: Publication) -> None:
        """Send a publication soon."""
        self._unsent.append(publication)
        self._size_bytes += _weight(publication)
        self._pacer.soon()

    def flush(self) -> None:
        """Send what waits, now."""
        self._adapt_pause()
        unsent, self._unsent = self._unsent, []
        for batch in batches(unsent):
            light = list(self._without_large_data(batch))
            self._swarm.broadcast(self.topic.id, self.topic.seal(encode_batch(light)))
            stamp = self._swarm.node.last_stamp(self.topic.id)
            if stamp is not None:  # else the gateway is stopping
                large = [each.reference.blake3 for each in light if each.reference is not None]
                self._sent.append(_Sent(stamp, batch, large, time.monotonic()))
        self._settle()

    def send_again(self) -> None:
        """We have entered the topic anew."""
        self._unsent = self.unconfirmed
        self._sent.clear()
        self._pacer.soon()

    def confirm(self, held: Held) -> None:
        """A neighbor says which of our messages it has."""
        if self._sent and held.first <= held.upto:
            _, life, last = self._sent[-1].stamp
            if held.incarnation == life and held.upto <= last:
                self._confirmed = max(self._confirmed, (life, held.upto))

    def take_done(self) -> list[int]:
        """The numbers of publications that others have by now, or that are too old."""
        self._settle()
        done, before_s = [], time.monotonic() - LINGER_S
        while self._done and (self._done[0][2] <= before_s or self._done_bytes > WINDOW_BYTES):
            number, weight, _ = self._done.popleft()
            self._done_bytes -= weight
            done.append(number)
        return done

    async def room(self) -> None:
        """Wait while we are too far ahead of all neighbors."""
        began_s = time.monotonic()
        while self._size_bytes > WINDOW_BYTES and (self.topic.neighbors or self.topic.search.is_looking):
            if began_s < self._patient_from_s:
                return
            await asyncio.sleep(PAUSE_S_MIN)
            self._settle()
            if time.monotonic() > began_s + PATIENCE_S:
                self._patient_from_s = time.monotonic() + IMPATIENT_S

    def _adapt_pause(self) -> None:
        now_s = time.monotonic()
        per_s = (self.topic.said - self._said) / max(now_s - self._flushed_at_s, PAUSE_S_MIN)
        self._flushed_at_s, self._said = now_s, self.topic.said
        self._pacer.pause_s = max(PAUSE_S_MIN, PAUSE_S_MAX * min(1.0, per_s / BUSY_PER_S))

    def _without_large_data(self, batch: list[Publication]) -> Iterator[Publication]:
        for each in batch:
            if len(each.data) > INLINE_BYTES_MAX:
                yield each._replace(data=b"", reference=self._large.keep(self.topic.seal(each.data), self.topic.id))
            else:
                yield each

    def _settle(self) -> None:
        while self._sent and self._is_done(self._sent[0]):
            for publication in self._sent.popleft().publications:
                weight = _weight(publication)
                self._size_bytes -= weight
                self._done_bytes += weight
                self._done.append((publication.number, weight, time.monotonic()))

    def _is_done(self, sent: _Sent) -> bool:
        age_s = time.monotonic() - sent.at_s
        if age_s > KEPT_S or self._size_bytes > KEPT_BYTES_MAX:
            return True
        fetched = age_s > FETCHED_WITHIN_S or all(map(self._large.was_served, sent.large))
        return sent.stamp[1:] <= self._confirmed and fetched


def _weight(publication: Publication) -> int:
    """Its share of the window. Of large data neighbors keep four times as much."""
    size_bytes = len(publication.data)
    return _OVERHEAD_BYTES + (size_bytes if size_bytes <= INLINE_BYTES_MAX else size_bytes // 4)
