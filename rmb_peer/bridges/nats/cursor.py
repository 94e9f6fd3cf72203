"""Ordered, non-destructive reading of a JetStream stream.

A cursor is an ephemeral pull consumer without acknowledgements. Its position is a *stream* sequence, so it can be
recreated at the same position after a lost connection or a server restart.
"""

import asyncio
import hashlib
import secrets
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from rmb_peer.bridges.core.headers import Headers, parse_stored
from rmb_peer.bridges.core.subjects import common_filter, matches, overlap
from rmb_peer.bridges.nats.budget import BUDGET_BYTES
from rmb_peer.bridges.nats.connection import JetStreamRefused, NatsConnection, NatsUnavailable
from rmb_peer.bridges.nats.pulls import Pulls, StreamGone
from rmb_peer.transport.nats_client import Raw

BATCH_MESSAGES = 2000
"""Maximum messages per pull request; about as many small messages as fit in one bridge response."""

FORGET_AFTER_S = 60
"""Idle time after which the server deletes a cursor's consumer (`inactive_threshold`)."""

SETTLE_S_MAX = 2.0
"""Seconds to wait for the next message of a JetStream pull request once NATS has reported that more are ready.

If none arrives in that time, the read stops waiting for it.
"""

WAITING_BYTES = 64 * 1024
"""Byte limit of a JetStream pull request that waits for new messages.

These bytes do not count against the memory limit shared by all stream readers of a NATS connection. Every idle reader
may have such a request open, so counting them could use up that limit. Many readers share a second
`BUDGET_BYTES` instead: one burst answers all their requests, and NATS disconnects a client that falls behind.
"""

_NS = 1_000_000_000
_THRESHOLD_ABOVE_LIMIT = 10153


class StreamMessage(NamedTuple):
    """A message read from a JetStream stream, with its sequence and timestamp."""

    sequence: int
    timestamp_ns: int
    subject: str
    headers: Headers
    payload: bytes
    pending: int
    """Number of matching messages after this one at the time it was read."""

    @property
    def size_bytes(self) -> int:
        """The combined size of subject, headers and payload."""
        size_bytes = len(self.payload) + len(self.subject)
        for name, value in self.headers:
            size_bytes += len(name) + len(value) + 4
        return size_bytes


class AckMetadata(NamedTuple):
    """The metadata encoded in the acknowledgement subject of a delivered JetStream message."""

    sequence: int
    delivery: int
    timestamp_ns: int
    pending: int


def place_of(reply: str) -> AckMetadata:
    """Parse a `$JS.ACK.…` subject, in the short form or the longer form of newer servers.

    Raises:
        ValueError: it is not an acknowledgement subject.
    """
    tokens = reply.split(".")
    if len(tokens) < 9 or not reply.startswith("$JS.ACK."):
        raise ValueError(f"not a JetStream acknowledgement subject: {reply!r}")
    sequence, delivery, timestamp_ns, pending = tokens[5:9] if len(tokens) == 9 else tokens[7:11]
    return AckMetadata(int(sequence), int(delivery), int(timestamp_ns), int(pending))


class Cursor:
    """Ordered reader of the messages in one stream that match a set of filters, using an ephemeral consumer.

    Attributes:
        position: all matching messages up to and including this sequence have been returned.
    """

    def __init__(
        self,
        connection: NatsConnection,
        stream: str,
        filters: Sequence[str],
        after: int,
        *,
        headers_only: bool = False,
        from_last: bool = False,
    ) -> None:
        """Set up a reader of a JetStream stream; `open` then creates its consumer on the NATS server.

        Args:
            connection: the connection to the stream's server.
            stream: the stream name.
            filters: subjects with wildcards; empty means all messages.
            after: reading starts at the first matching message after this sequence.
            headers_only: leave out the payloads.
            from_last: start at the last matching message instead.
        """
        self._connection = connection
        self._stream = stream
        self._filters = tuple(filters)
        self._headers_only = headers_only
        self._from_last = from_last
        self.position = after
        self._undelivered = 0
        self._consumer = ""
        self._pulls = Pulls(connection, stream, self._on_message)
        self._ready: deque[StreamMessage] = deque()
        self._ready_bytes = 0
        self._deliveries = 0
        self._filters_here = False

    @property
    def pending(self) -> int:
        """The number of matching messages still to read, according to the server's last report."""
        return self._undelivered + len(self._ready)

    async def open(self) -> None:
        """Create the ephemeral consumer.

        Raises:
            NatsUnavailable: the server is unreachable.
            StreamGone: the stream does not exist.
        """
        digest = hashlib.blake2s(" ".join((self._stream, *self._filters)).encode(), digest_size=6).hexdigest()
        name = f"rmb-{digest}-{secrets.token_hex(4)}"  # a name cannot contain dots, wildcards or spaces
        config: dict[str, Any] = {
            "name": name,
            "deliver_policy": "last" if self._from_last else "by_start_sequence",
            "opt_start_seq": 0 if self._from_last else self.position + 1,
            "ack_policy": "none",
            "replay_policy": "instant",
            "inactive_threshold": FORGET_AFTER_S * _NS,
            "num_replicas": 1,
            "mem_storage": True,
            "headers_only": self._headers_only,
            **await self._filter_config(),
        }
        self._consumer = name
        try:
            await self._pulls.subscribe()
            info = await self._create(config)
        except JetStreamRefused as error:
            self._consumer = ""
            await self.close()
            raise StreamGone(f"stream {self._stream}: {error.text}") from None
        except BaseException:
            await self.close()  # the server may have created it
            raise
        self._pulls.use(info)
        self._connection.budget.cursors.add(self)
        self._undelivered = info["num_pending"]
        self._deliveries = 0

    async def _create(self, config: dict[str, Any]) -> dict[str, Any]:
        api = f"CONSUMER.CREATE.{self._stream}.{self._consumer}"
        request = {"stream_name": self._stream, "config": config}
        try:
            return await self._connection.api(api, request)
        except JetStreamRefused as error:
            if error.code != _THRESHOLD_ABOVE_LIMIT:
                raise
        del config["inactive_threshold"]  # the stream's limit applies
        return await self._connection.api(api, request)

    async def _filter_config(self) -> dict[str, Any]:
        """Return the subject filter fields for the JetStream consumer's configuration.

        If the server cannot apply several filters (they overlap, or it is older than 2.10), return one wider filter,
        and make this reader filter the messages itself.
        """
        self._filters_here = False
        if not self._filters:
            return {}
        if len(self._filters) == 1:
            return {"filter_subject": self._filters[0]}
        apart = not any(overlap(a, b) for i, a in enumerate(self._filters) for b in self._filters[:i])
        if apart and (await self._connection.client()).connected_server_version.minor >= 10:
            return {"filter_subjects": list(self._filters)}
        self._filters_here = True
        return {"filter_subject": common_filter(self._filters)}

    async def read(self, bytes_max: int, wait_s: float) -> list[StreamMessage]:
        """Return the stream's next messages, up to `bytes_max` in total, waiting up to `wait_s` for the first.

        The first message is returned even if it alone is larger than `bytes_max`.

        Raises:
            NatsUnavailable: the server is unreachable.
            StreamGone: the stream or the consumer was deleted.
        """
        clock = asyncio.get_running_loop().time
        until = clock() + wait_s
        budget = self._connection.budget
        pulls = self._pulls
        budget.release()
        try:
            pulls.collect()
            while not self._ready:
                left_s = until - clock()
                if pulls.is_open:
                    if not await pulls.wait(max(left_s, 0) + SETTLE_S_MAX):
                        break
                elif self._undelivered or pulls.has_more or left_s <= 0:
                    await self._fetch(bytes_max)
                    if self._ready or (clock() >= until and not self._undelivered):
                        return self._pop_ready(bytes_max)
                    budget.release()
                else:
                    share_bytes = BUDGET_BYTES // max(1, len(budget.cursors))
                    await pulls.request(BATCH_MESSAGES, min(WAITING_BYTES, share_bytes), left_s)
            while pulls.is_open and self._undelivered:  # the server has more messages ready
                if not await pulls.wait(SETTLE_S_MAX):
                    break
            if not pulls.is_open and self._undelivered and self._ready_bytes < bytes_max:
                await self._fetch(bytes_max)
            return self._pop_ready(bytes_max)
        except BaseException:
            budget.release()
            raise

    async def _fetch(self, bytes_max: int) -> None:
        """Pull the stream's next messages, about `bytes_max` in total, without waiting for new ones to be published.

        Their size is first reserved from the memory limit that all readers on this NATS connection share.
        """
        budget = self._connection.budget
        pulls = self._pulls
        size_bytes = max(bytes_max - self._ready_bytes, WAITING_BYTES)
        await budget.reserve(size_bytes)
        count = await pulls.fetch(BATCH_MESSAGES, size_bytes)
        if not count and pulls.has_more and not self._ready:  # the next message alone is larger
            await budget.reserve(self._connection.max_payload)
            count = await pulls.fetch(1, 0)
        if not count and not pulls.has_more:
            self._undelivered = 0

    def _pop_ready(self, bytes_max: int) -> list[StreamMessage]:
        self._connection.budget.keep(self._ready_bytes)
        messages: list[StreamMessage] = []
        if self._ready_bytes <= bytes_max:
            messages = list(self._ready)
            self._ready_bytes = 0
            self._ready.clear()
        left = bytes_max
        while self._ready and (not messages or self._ready[0].size_bytes <= left):
            messages.append(self._ready.popleft())
            left -= messages[-1].size_bytes
            self._ready_bytes -= messages[-1].size_bytes
        if messages:
            self.position = messages[-1].sequence
        return messages

    def _on_message(self, message: Raw) -> None:
        metadata = place_of(message.reply)
        self._deliveries += 1
        if metadata.delivery != self._deliveries:
            raise StreamGone("messages were dropped because they arrived faster than they were read")
        self._undelivered = metadata.pending
        if self._filters_here and not any(matches(one, message.subject) for one in self._filters):
            if not self._ready:
                self.position = metadata.sequence
            return
        headers = parse_stored(message.headers) if message.headers else ()
        stored = StreamMessage(
            metadata.sequence, metadata.timestamp_ns, message.subject, headers, message.payload, metadata.pending
        )
        self._ready.append(stored)
        self._ready_bytes += stored.size_bytes

    def take_missed(self) -> int:
        """Return the number of messages that were removed before they could be read, which is always 0 here.

        A cursor reads only streams with limits retention, from which consumers do not remove messages.
        """
        return 0

    async def close(self) -> None:
        """Delete this reader's JetStream consumer. If NATS is unreachable, the consumer expires by itself."""
        self._pulls.close()
        self._connection.budget.cursors.discard(self)
        self._connection.budget.release()
        self._ready.clear()
        self._ready_bytes = 0
        name, self._consumer = self._consumer, ""
        if name:
            with suppress(NatsUnavailable, JetStreamRefused):
                await self._connection.api(f"CONSUMER.DELETE.{self._stream}.{name}")
