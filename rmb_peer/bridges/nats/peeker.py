"""Non-destructive reading of work queue and interest streams, from which a consumer would remove messages.

Messages are fetched one by one, which is slower than a `Cursor`. In a published queue,
`durable.py` keeps them until they are copied. Those that a limit or a purge removes first are counted.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from rmb_peer.bridges.core.subjects import covers
from rmb_peer.bridges.nats.connection import JetStreamRefused, NatsConnection, NatsUnavailable
from rmb_peer.bridges.nats.cursor import Cursor, StreamMessage
from rmb_peer.bridges.nats.pulls import StreamGone
from rmb_peer.bridges.nats.stamps import find_message
from rmb_peer.bridges.nats.stream import StreamFacts, nanoseconds
from rmb_peer.transport.nats_client import INVALID_BYTE, Client

LOOK_EVERY_S = 0.25
"""Polling interval while the stream has no new messages; without a consumer the server sends no notification."""

FAST_READERS_MAX = 100
"""Number of readers on one connection beyond which they poll less often, so that their total rate stays the same."""

MESSAGES_MAX = 500
"""Maximum number of messages per read; each one costs a request."""

PROBES_MAX = 64
"""Maximum number of extra requests per read that check whether a gap in the sequences is due to removed messages.

A gap may also be messages on other subjects. Gaps beyond this limit are not counted as missed.
"""

_LIMITS = "limits"


class Keeper(Protocol):
    """What a durable consumer knows about the messages on its subjects."""

    def is_quiet_after(self, sequence: int) -> bool:
        """Return whether it is known that no later message has come."""
        ...

    def has_kept(self, filters: Sequence[str], after: int, before: int) -> bool:
        """Return whether no message on `filters` is known to be lost between two sequences."""
        ...


Keepers = Callable[[], Sequence[Keeper]]


class PeekingCursor:
    """Reader of a NATS stream that fetches messages by sequence. It uses no consumer, so it removes no message.

    It has the interface of `Cursor`, the consumer-based reader.

    Attributes:
        position: all matching messages up to and including this sequence have been returned.
        pending: an upper bound on the matching messages still to read.
        newest_ns: the timestamp of the newest message known to be in the stream. If the stream is recreated under the
            same name, the new stream's messages do not count.
        keepers: returns the durable consumers that keep all matching messages for this reader, if there are such.
        caught_up_ns: no unread message is older than this.
        has_begun: the subscriber has had a response before. `position` is still 0 if the stream was empty or recreated.
    """

    def __init__(
        self, connection: NatsConnection, stream: str, filters: Sequence[str], after: int, keepers: Keepers
    ) -> None:
        """Set up a reader for the messages in `stream` whose subjects match `filters`, after the sequence number
        `after`.
        """
        self._connection = connection
        self._stream = stream
        self._filters = tuple(filters) or (">",)
        self.position = after
        self.pending = self.newest_ns = 0
        self._client: Client | None = None
        self._created = ""
        self._config: dict[str, Any] = {}
        self._last = self._missed = self._counted_through = self._probes_left = 0
        self._reads_all_subjects = False
        self.keepers = keepers
        self.caught_up_ns = self._looked_ns = self._dropped_before = 0
        self.has_begun = False

    async def open(self) -> None:
        """Prepare for reading by fetching the NATS stream's creation time and its first and last sequence numbers.

        Raises `NatsUnavailable` or `StreamGone`.
        """
        state = await self._refresh()
        self._client = await self._connection.client()
        self._connection.budget.peekers.add(self)
        if state["messages"]:
            self._counted_through = state["first_seq"] - 1  # the subscriber counts these as expired
        elif not (self.position or self.has_begun):
            self._counted_through = self._last

    async def close(self) -> None:
        """Release the memory that the current task has reserved for reading messages from this NATS connection.

        This reader has no JetStream consumer to delete.
        """
        self._connection.budget.peekers.discard(self)
        self._connection.budget.release()

    def may_have_missed(self, before: int) -> bool:
        """Return whether a message that was removed between `position` and `before` may have matched the filters."""
        if self._reads_all_subjects or self.position + 1 < self._dropped_before:
            return True
        keepers = self.keepers()
        return not (keepers and all(one.has_kept(self._filters, self.position, before) for one in keepers))

    def take_missed(self) -> int:
        """Return how many messages NATS removed from the stream before this reader got them, and reset that count.

        The subject of a removed message is unknown, so each gap that `may_have_missed` one counts in full.
        """
        missed, self._missed = self._missed, 0
        return missed

    async def read(self, bytes_max: int, wait_s: float) -> list[StreamMessage]:
        """Return the NATS stream's next messages, about `bytes_max` in total, polling for up to `wait_s` if there are
        none.

        Return early, possibly with no messages, on finding that unread messages were removed from the stream.
        """
        clock = asyncio.get_running_loop().time
        until = clock() + wait_s
        self._connection.budget.release()
        missed = self._missed
        while True:
            while self._is_quiet() and clock() < until:  # noqa: ASYNC110 - a reload replaces the keepers
                await asyncio.sleep(LOOK_EVERY_S)
            state = await self._refresh()
            messages = await self._read_stored(bytes_max, state["bytes"]) if self.position < self._last else []
            if messages:  # they were fetched by sequence, possibly from a stream that has replaced this one
                self._check_same_stream(await self._info())
            self.pending = min(max(0, self._last - self.position), state["messages"])
            if self.position >= self._last:
                self.caught_up_ns = self._looked_ns
            if messages or self._missed > missed or clock() >= until:
                return messages
            crowd = 0 if self._is_quiet() else len(self._connection.budget.peekers) / FAST_READERS_MAX
            await asyncio.sleep(max(LOOK_EVERY_S, min(LOOK_EVERY_S * crowd, until - clock())))

    def _is_quiet(self) -> bool:
        keepers = self.keepers()
        return bool(keepers) and all(one.is_quiet_after(self.position) for one in keepers)

    async def _refresh(self) -> dict[str, Any]:
        """Fetch and return the `state` part of JetStream's stream info, such as the message count and last sequence.

        Raise `StreamGone` if the stream was recreated or restored since this reader was opened.
        """
        if self._client is not None and not self._connection.is_current(self._client):
            raise NatsUnavailable(self._connection.last_error or "the connection to NATS was interrupted")
        info = await self._info()
        state: dict[str, Any] = info["state"]
        self._check_same_stream(info)
        self._created, self._last = info["created"], state["last_seq"]
        self._config = info["config"]
        self.newest_ns = max(self.newest_ns, nanoseconds(state["last_ts"]))
        subjects = info["config"].get("subjects") or (">",)
        self._reads_all_subjects = all(any(covers(one, subject) for one in self._filters) for subject in subjects)
        self._looked_ns = nanoseconds(info["ts"]) if "ts" in info else time.time_ns()
        if _may_have_dropped(info, self._looked_ns - self.caught_up_ns):
            self._dropped_before = state["first_seq"]
        return state

    def _check_same_stream(self, info: dict[str, Any]) -> None:
        if self._created not in ("", info["created"]) or info["state"]["last_seq"] < self._last:
            raise StreamGone(f"stream {self._stream} was recreated or restored")

    async def _info(self) -> dict[str, Any]:
        try:
            return await self._connection.api(f"STREAM.INFO.{self._stream}")
        except JetStreamRefused as error:
            raise StreamGone(f"stream {self._stream}: {error.text}") from None

    async def _read_stored(self, bytes_max: int, stream_bytes: int) -> list[StreamMessage]:
        budget = self._connection.budget
        largest_bytes = self._connection.max_payload
        expected_bytes = max(stream_bytes, largest_bytes // 4)  # a lookup may find a message that has just come
        await budget.reserve(min(bytes_max + largest_bytes, expected_bytes))
        messages: list[StreamMessage] = []
        size_bytes = 0
        self._probes_left = PROBES_MAX
        try:
            while size_bytes < bytes_max and len(messages) < MESSAGES_MAX and self.position < self._last:
                nearest = await self._nearest()
                await self._count_missed(self._last + 1 if nearest is None else nearest.sequence)
                if nearest is None:
                    self.position = self._last
                    break
                messages.append(nearest)
                self.position, self.newest_ns = nearest.sequence, max(self.newest_ns, nearest.timestamp_ns)
                self.caught_up_ns = nearest.timestamp_ns
                size_bytes += nearest.size_bytes
        finally:
            budget.keep(size_bytes)
        return messages

    async def _nearest(self) -> StreamMessage | None:
        """Return the next matching message up to `_last`. A later one could pass one that came between two lookups."""
        nearest = None
        for subject in self._filters:
            found = await self._next(subject, self.position)
            if found is not None and found.sequence <= (self._last if nearest is None else nearest.sequence):
                nearest = found
        return nearest

    async def _count_missed(self, before: int) -> None:
        """Count the messages that were deleted from the stream before this reader got them.

        Only sequences above the reader's `position` and below the argument `before` are considered. `take_missed`
        returns the total.
        """
        at = max(self.position, self._counted_through)
        if at + 1 >= before or not self.may_have_missed(before):
            return
        if self._reads_all_subjects:
            self._missed += before - at - 1
            return
        if not (state := (await self._info())["state"]).get("num_deleted"):
            self._missed += max(0, min(before, state["first_seq"]) - at - 1)  # no gaps after the first message
            return
        while at + 1 < before and self._probes_left:
            self._probes_left -= 1
            other = await self._next(">", at)
            present = before if other is None else min(before, other.sequence)
            self._missed += present - at - 1
            at = present

    async def _next(self, subject: str, after: int) -> StreamMessage | None:
        try:
            found = await find_message(self._connection, self._stream, subject, after=after, config=self._config)
        except JetStreamRefused as error:
            raise StreamGone(f"stream {self._stream}: {error.text}") from None
        # That is how a lookup shows bytes that are not UTF-8.
        return None if found is None else found._replace(subject=found.subject.replace("\ufffd", INVALID_BYTE))


def _may_have_dropped(info: dict[str, Any], age_ns: int) -> bool:
    """Return whether a stream's limits may have removed a message of this age. Half full, it may have been full."""
    config = info["config"]
    state = info["state"]
    is_crowded = 0 < config["max_msgs"] <= 2 * state["messages"] or 0 < config["max_bytes"] <= 2 * state["bytes"]
    return bool(0 < config["max_age"] <= age_ns or (is_crowded and config["discard"] == "old"))


def reader(
    connection: NatsConnection, facts: StreamFacts, filters: Sequence[str], after: int
) -> Cursor | PeekingCursor:
    """Return a `kept_reader` for which no durable consumer keeps messages."""
    return kept_reader(connection, facts, filters, after, keepers=tuple)


def kept_reader(
    connection: NatsConnection, facts: StreamFacts, filters: Sequence[str], after: int, keepers: Keepers
) -> Cursor | PeekingCursor:
    """Return an unopened reader that reads a NATS stream after sequence `after` without removing its messages.

    That is a `Cursor` (which uses a consumer) for limits retention, otherwise a `PeekingCursor` (which fetches by
    sequence, and relies on `keepers`).
    """
    if facts.retention == _LIMITS:
        return Cursor(connection, facts.name, filters, after)
    return PeekingCursor(connection, facts.name, filters, after, keepers)
