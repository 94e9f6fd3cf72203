"""The copies that rhio, another NATS bridge, has left in the targets. They name their author, but no sequence."""

import hashlib
from collections import Counter
from collections.abc import Iterable
from contextlib import aclosing

from rmb_peer.bridges.core.headers import Headers, value_of
from rmb_peer.bridges.core.records import ORIGIN, PUBLIC_KEY, Record
from rmb_peer.bridges.nats.stream import StreamFacts
from rmb_peer.bridges.nats.target import Target
from rmb_peer.bridges.nats.target_reader import StreamPosition

NEEDS_START = (
    "the target may have dropped some of rhio's copies: set `start` to the first message that rhio has not copied"
)


class RhioCopies:
    """Matches each copy with at most one source message that has its content and is older than the last copy.

    Attributes:
        doubtful: how many later messages equal a copy. They are new, or the source's clock is ahead.
    """

    def __init__(self) -> None:
        self._unmatched: Counter[bytes] = Counter()
        self._matched: set[tuple[int, int]] = set()
        self._last_ns = 0
        self.doubtful = 0
        self._lacks_oldest = False

    async def search(self, target: Target, streams: Iterable[StreamFacts], author: bytes, subjects: str) -> bool:
        """Read the target `streams`, and return whether they have rhio's copies of messages by `author`."""
        for facts in streams:
            self._lacks_oldest |= facts.first > 1 and facts.retention == "limits"
            async with aclosing(target.messages_since(StreamPosition(facts.name, 0), subjects)) as messages:
                async for message in messages:
                    headers = message.headers
                    if value_of(headers, PUBLIC_KEY) == author.hex().encode() and value_of(headers, ORIGIN) is None:
                        self._unmatched[_digest(message.subject, headers, message.payload)] += 1
                        self._last_ns = max(self._last_ns, message.timestamp_ns)
        return bool(self._unmatched)

    @property
    def are_incomplete(self) -> bool:
        """Whether the target may have dropped some of rhio's copies, which would then be copied again."""
        return self._lacks_oldest and bool(self._unmatched)

    def match(self, record: Record) -> bool:
        """Return whether a copy stands for this message. Call it in source order; a retry gets the same result."""
        digest = _digest(record.subject, record.headers, record.payload)
        place = record.sequence, record.timestamp_ns
        if self._unmatched[digest] and place not in self._matched:
            self._unmatched[digest] -= 1
            if record.timestamp_ns <= self._last_ns:
                self._matched.add(place)
            else:
                self.doubtful += 1
        if self._lacks_oldest and not self._matched:  # older messages follow, and may push the copies out
            self._unmatched.clear()
        return place in self._matched


def _digest(subject: str, headers: Headers, payload: bytes) -> bytes:
    kept = sorted((name, value) for name, value in headers if not name.startswith((b"X-Rhio-", b"Nats-")))
    return hashlib.blake2s(repr((subject, kept)).encode() + payload, digest_size=16).digest()
