"""The send side of an rmb.2 link: sequence numbers, flow control and acknowledgement tracking. No I/O."""

from collections.abc import Callable, Iterable
from typing import Generic, TypeVar

from rmb_peer.protocol.link.outcomes import FIRST_WINDOW, IS_SAFE, LinkBroken, LinkOutcome, Run, Window
from rmb_peer.protocol.link.parts import PART_BYTES, UNORDERED_BYTES_MIN, Conversation, PartQueue

Entry = TypeVar("Entry")


class LinkSender(Generic[Entry]):
    """The send state of one connection: queued and unacknowledged envelopes. Sequence numbers start at 1."""

    def __init__(
        self, conversation: Conversation | None = None, is_unordered: Callable[[bytes], bool] | None = None
    ) -> None:
        """Create the sending state for a new connection.

        The flow control limits are `FIRST_WINDOW` until the peer announces its own.

        Args:
            conversation: returns an ordering key for an envelope. Envelopes with the same key keep their order. An
                envelope with another key may overtake a large envelope that is sent in fragments (see `parts`). With
                `None`, all envelopes keep their order and none is fragmented.
            is_unordered: returns whether an envelope may be overtaken even by later envelopes with the same key.
        """
        self.window = FIRST_WINDOW
        self.takes_parts = False
        """Whether the peer can reassemble a large envelope that is split over several frames."""
        self._parts: PartQueue[Entry] | None = None if conversation is None else PartQueue(conversation, is_unordered)
        self._whole_bytes_max = PART_BYTES if is_unordered is None else min(PART_BYTES, UNORDERED_BYTES_MIN)
        self.in_parts = 0
        """The number of queued envelopes that have no sequence number yet: large envelopes that are sent in fragments,
        and the envelopes that must not overtake them.
        """
        self.joined = 0
        """Sequence number of the fragmented envelope whose final fragment is queued for sending, or 0 if there is none.

        It is sent in the frame's `joined` field, which tells the peer to prepend the fragments that it received
        earlier.
        """
        self._last = 0
        self._unended: dict[int, Entry] = {}  # in sequence order
        self._sizes: dict[int, int] = {}
        self.unended_bytes = 0
        self.queued: list[bytes] = []
        """The envelopes for the next frames."""

    @property
    def unended(self) -> int:
        """The number of queued or sent envelopes that the peer has not acknowledged or rejected yet."""
        return len(self._unended) + self.in_parts

    @property
    def next_bytes(self) -> int:
        """The size of the next queued envelope. The queue must not be empty."""
        return len(self.queued[0])

    def has_room(self, size_bytes: int = 0) -> bool:
        """Return whether another envelope of this size fits within the peer's limit on unacknowledged envelopes and
        bytes.
        """
        window = self.window
        messages = len(self._unended) + self.in_parts
        return messages < window.messages and (not messages or self.unended_bytes + size_bytes <= window.size_bytes)

    def put(self, entry: Entry, data: bytes) -> None:
        """Queue the serialised envelope `data` for sending; call `has_room` first.

        `entry` is the caller's handle for the envelope, and is returned with its outcome.
        """
        size_bytes = len(data)
        self.unended_bytes += size_bytes
        if (self.in_parts or size_bytes > self._whole_bytes_max) and self._defer(entry, data):
            return
        self._last = number = self._last + 1
        self._unended[number] = entry
        self._sizes[number] = size_bytes
        self.queued.append(data)

    def take_run(self, messages_max: int, bytes_max: int) -> tuple[int, list[bytes]]:
        """Dequeue envelopes for one frame, within the given limits, but at least one envelope if any is queued.

        Return the sequence number of the first, and the serialised envelopes.
        """
        first = self._last - len(self.queued) + 1
        queue = self.queued
        if len(queue) <= messages_max and self.unended_bytes <= bytes_max:
            self.queued = []
            return first, queue
        count = 0
        left_bytes = bytes_max
        for data in queue[:messages_max]:
            left_bytes -= len(data)
            if left_bytes < 0 and count:
                break
            count += 1
        run = queue[:count]
        del queue[:count]
        return first, run

    @property
    def sends_unordered(self) -> bool:
        """Whether the envelope that is being sent in fragments lets later ones of its conversation overtake it."""
        return self._parts is not None and self._parts.sends_unordered

    def entry_of(self, number: int) -> Entry:
        """Return the caller's handle, as passed to `put`, for the unacknowledged envelope with this sequence number."""
        return self._unended[number]

    def take_part(self, is_short: Callable[[Entry], bool] | None = None, bytes_max: int | None = None) -> bytes:
        """Return the next fragment of the large envelope that is being sent, or empty bytes if only the last is left.

        The last fragment moves to the normal send queue, followed by the envelopes that were waiting behind it.

        Args:
            is_short: returns whether an envelope needs no splitting. That is so if the peer has cached most of its
                bytes from an earlier envelope (see `bodies`).
            bytes_max: a limit on the fragment's size, below the usual one.
        """
        parts = self._parts
        assert parts is not None
        if self.joined:
            return b""
        whole = parts.next_whole
        at_once = is_short is not None and whole is not None and is_short(whole)
        part = b"" if at_once else parts.next_part(bytes_max)
        if not part:
            self.joined = 0 if whole is not None else self._last + 1
            for entry, size_bytes, place, data in parts.released():
                self._last += 1
                self._unended[self._last] = entry
                self._sizes[self._last] = size_bytes
                self.queued.append(data)
                parts.late[self._last] = place
                self.in_parts -= 1
        return part

    def _defer(self, entry: Entry, data: bytes) -> bool:
        parts = self._parts
        if parts is None or not self.takes_parts or not parts.put(entry, data, self._last):
            return False
        self.in_parts += 1
        return True

    def end(self, runs: Iterable[Run], safe: int) -> list[tuple[Entry, LinkOutcome]]:
        """Apply the peer's acknowledgements atomically, and return each completed entry with its outcome.

        Args:
            runs: ranges of sequence numbers, each with its outcome.
            safe: the cumulative acknowledgement. Envelopes up to this sequence number count as stored by the peer,
                unless `runs` gives them another outcome.

        Raises:
            LinkBroken: a sequence number was never sent or already has an outcome.
        """
        sent = self._last - len(self.queued)
        unended = self._unended
        ends: dict[int, LinkOutcome] = {}
        for run in runs:
            last = run.first + run.more
            outcome = run.outcome
            if last > sent or run.more >= len(unended):
                raise LinkBroken(f"an outcome for {run.first} and {run.more} more, but {sent} were sent")
            for number in range(run.first, last + 1):
                if number in ends or number not in unended:
                    raise LinkBroken(f"a second outcome for {number}")
                ends[number] = outcome
        if safe > sent:
            raise LinkBroken(f"{safe} is acknowledged, but {sent} were sent")
        for number in unended:
            if number > safe:
                break
            if number not in ends:
                ends[number] = IS_SAFE
        if self._parts is not None and self._parts.late:
            for number in ends:
                self._parts.late.pop(number, None)
        self.unended_bytes -= sum(map(self._sizes.pop, ends))
        return [*zip(map(unended.pop, ends), ends.values(), strict=False)]

    def take_unended(self) -> list[Entry]:
        """Remove and return the caller's handles for all unacknowledged envelopes, in order.

        Call after the connection has closed, to resend them on the next one.
        """
        parts = self._parts
        if parts is None or not (parts.late or self.in_parts):
            entries = list(self._unended.values())
        else:
            numbered = [(entry, (number, 0)) for number, entry in self._unended.items()]
            entries = parts.in_order(numbered)
            self.in_parts = self.joined = 0
        self._unended.clear()
        self._sizes.clear()
        self.unended_bytes = 0
        self.queued.clear()
        return entries


def announced(messages: int, size_bytes: int) -> Window:
    """Validate and return the peer's flow control window: how many envelopes and bytes may be unacknowledged at once.

    Raises:
        LinkBroken: the window is zero, so nothing could be sent.
    """
    if messages == 0 or size_bytes == 0:
        raise LinkBroken("the announced window is zero")
    return Window(messages, size_bytes)


Outgoing = LinkSender
"""Deprecated alias of `LinkSender`."""
