"""The queue that links used before `protocol/link/scheduler.py`; `runtime/former_names.txt` redirects here."""

from collections import deque
from collections.abc import Callable, Hashable
from typing import Generic, TypeVar

from rmb_peer.protocol.link.fragments import (
    OVERTAKING_BYTES_MAX,
    PART_BYTES,
    PART_BYTES_MAX,
    UNORDERED_BYTES_MIN,
    Conversation,
    Place,
)

Entry = TypeVar("Entry")

_UNORDERED = object()
"""Placeholder for the ordering key of an unordered envelope, which any later envelope may overtake."""


class PartQueue(Generic[Entry]):
    """A queue of large envelopes to send in fragments, and of the envelopes that must not overtake them.

    Attributes:
        late: the original order of the envelopes that this queue delayed, so that they can be resent in that order. It
            maps each unacknowledged envelope's sequence number to its place in the order of submission.
    """

    def __init__(self, conversation: Conversation, is_unordered: Callable[[bytes], bool] | None = None) -> None:
        self._is_unordered = is_unordered
        self.late: dict[int, Place] = {}
        self._conversation = conversation
        self._waiting: deque[tuple[Entry, bytes, Place, Hashable]] = deque()
        """Envelopes that wait to be sent.

        The first is being sent in parts; each of the others is large too, or has the same ordering key as an earlier
        one.
        """
        self._held: dict[Hashable, int] = {}
        """The number of envelopes in this queue for each ordering key (conversation)."""
        self._sent_bytes = 0
        self._puts = 0

    def put(self, entry: Entry, data: bytes, last: int) -> bool:
        """Queue an outgoing envelope if it is large enough to be sent in parts. Return whether it was queued.

        A small envelope is queued too if a queued envelope has the same ordering key, so that the two stay in order.
        The caller sends any other envelope normally.

        Args:
            entry: the caller's handle for the envelope, which `released` returns.
            data: the serialised envelope.
            last: the highest sequence number assigned so far.
        """
        unordered = len(data) > UNORDERED_BYTES_MIN and self._is_unordered is not None and self._is_unordered(data)
        if not (unordered or self._waiting or len(data) > PART_BYTES):
            return False
        if len(data) <= self._whole_bytes_max(unordered=unordered) and self._conversation(data) not in self._held:
            return False
        conversation = _UNORDERED if unordered else self._conversation(data)
        self._puts += 1
        self._waiting.append((entry, data, (last, self._puts), conversation))
        self._held[conversation] = self._held.get(conversation, 0) + 1
        return True

    def _whole_bytes_max(self, *, unordered: bool) -> int:
        """Return the maximum size in bytes at which a new envelope is sent whole.

        Such an envelope may overtake the large envelopes in this queue. A larger one must be queued and sent in parts.
        """
        if not self.sends_unordered:
            return UNORDERED_BYTES_MIN if unordered and not self._waiting else PART_BYTES
        # Unordered envelopes of similar size take turns: sent whole, they could not be overtaken themselves.
        return min(OVERTAKING_BYTES_MAX, len(self._waiting[0][1]) // 4) if unordered else OVERTAKING_BYTES_MAX

    @property
    def sends_unordered(self) -> bool:
        """Whether the envelope that is being sent in parts lets later ones of its conversation overtake it."""
        return bool(self._waiting) and self._waiting[0][3] is _UNORDERED

    @property
    def next_whole(self) -> Entry | None:
        """The caller's handle for the first queued large envelope; `None` once a part of that envelope was sent."""
        return None if self._sent_bytes else self._waiting[0][0]

    def next_part(self, bytes_max: int | None = None) -> bytes:
        """Return the next fragment to send of the first queued large envelope, of at most `bytes_max` bytes.

        Return empty bytes if only the final fragment is left; `released` returns that one.
        """
        data = self._waiting[0][1]
        begin = self._sent_bytes
        part_bytes = PART_BYTES if bytes_max is None else min(bytes_max, PART_BYTES_MAX)
        if len(data) - begin <= part_bytes:
            return b""
        self._sent_bytes += part_bytes
        return data[begin : self._sent_bytes]

    def released(self) -> list[tuple[Entry, int, Place, bytes]]:
        """Dequeue the large envelope at the head of the queue, and the small ones that waited only for it to be sent.

        Returns:
            for each, the caller's handle, its full size, its original position in the send order, and its unsent bytes.
        """
        entry, data, place, conversation = self._waiting.popleft()
        ready = [(entry, len(data), place, data[self._sent_bytes :])]
        self._sent_bytes = 0
        self._leave(conversation)
        blocked = set()
        still: deque[tuple[Entry, bytes, Place, Hashable]] = deque()
        for waiting in self._waiting:
            entry, data, place, conversation = waiting
            if len(data) > PART_BYTES or conversation is _UNORDERED or conversation in blocked:
                blocked.add(conversation)
                still.append(waiting)
            else:
                ready.append((entry, len(data), place, data))
                self._leave(conversation)
        self._waiting = still
        return ready

    def in_order(self, numbered: list[tuple[Entry, Place]]) -> list[Entry]:
        """Empty the queue, and return the caller's handles of all envelopes to resend, in their original order.

        Args:
            numbered: further envelopes to resend, which have already left this queue or bypassed it. Each is a handle
                paired with the sort key `(sequence number, 0)`.
        """
        placed = [(self.late.get(place[0], place), entry) for entry, place in numbered]
        placed += [(place, entry) for entry, _, place, _ in self._waiting]
        self._waiting.clear()
        self._held.clear()
        self.late.clear()
        self._sent_bytes = 0
        return [entry for _, entry in sorted(placed, key=lambda pair: pair[0])]

    def _leave(self, conversation: Hashable) -> None:
        self._held[conversation] -= 1
        if not self._held[conversation]:
            del self._held[conversation]
