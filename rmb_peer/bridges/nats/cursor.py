"""A place in a stream from which messages are read in order, without taking anything from anybody.

A cursor is an ephemeral pull consumer that acknowledges nothing. Its position is a sequence of the *stream*, so it can
be made again at any time, after a lost connection or a restarted server, and goes on where it was.
"""

import asyncio
import hashlib
import json
import secrets
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from rmb_peer.bridges.core.headers import Headers, parse
from rmb_peer.bridges.core.subjects import common_filter, matches, overlap
from rmb_peer.bridges.nats.connection import JetStreamRefused, NatsConnection, NatsUnavailable, Raw

BATCH_MESSAGES = 2000
"""Messages asked for at once. The answer to a question holds about as many small ones."""

FORGET_AFTER_S = 120
"""A consumer that nobody asks for so long is deleted by the server."""

SETTLE_S_MAX = 2.0
"""Longest wait for the next message of a batch that the server has announced."""

HEARTBEAT_S = 5.0
"""How often the server says that a question which waits is still open. Without it a consumer that has gone is noticed
by nobody."""

_NS = 1_000_000_000


class StreamGone(Exception):
    """The stream, or the consumer in it, is not there; the text says which."""


class Stored(NamedTuple):
    """One message of a stream."""

    sequence: int
    timestamp_ns: int
    subject: str
    headers: Headers
    payload: bytes
    pending: int
    """Matching messages behind it, when it was read."""

    @property
    def size_bytes(self) -> int:
        """Payload and headers."""
        return len(self.payload) + len(self.subject) + sum(len(name) + len(value) + 4 for name, value in self.headers)


class Place(NamedTuple):
    """What the acknowledgement subject of a delivered message says about it."""

    sequence: int
    delivery: int
    timestamp_ns: int
    pending: int


def place_of(reply: str) -> Place:
    """Read `$JS.ACK.…`, in the short form and in the longer one of newer servers.

    Raises:
        ValueError: it is no such subject.
    """
    tokens = reply.split(".")
    if tokens[:2] != ["$JS", "ACK"] or len(tokens) < 9:
        raise ValueError(f"no place in a stream: {reply!r}")
    numbers = tokens[5:9] if len(tokens) == 9 else tokens[7:11]
    return Place(*(int(number) for number in numbers))


class Cursor:
    """Reads the messages of one stream that match some filters.

    Attributes:
        position: everything that matches has been handed out up to and with this sequence.
        pending: how many matching messages are left, as far as the server has said.
    """

    def __init__(self, connection: NatsConnection, stream: str, filters: Sequence[str], after: int) -> None:
        """Describe it; `open` makes it.

        Args:
            connection: to the server of the stream.
            stream: its name.
            filters: subjects with wildcards; all messages when there are none.
            after: the first message is the next matching one behind this sequence.
        """
        self._connection = connection
        self._stream = stream
        self._filters = tuple(filters)
        self.position = after
        self.pending = 0
        self._consumer = ""
        self._inbox = ""
        self._client: Any = None
        self._arrived: deque[Raw] = deque()
        self._something = asyncio.Event()
        self._ready: deque[Stored] = deque()
        self._deliveries = 0
        self._filters_here = False
        self._wanted = 0
        """Messages that the open question may still bring; 0: there is none."""

    async def open(self) -> None:
        """Make the consumer.

        Raises:
            NatsUnavailable: the server is away.
            StreamGone: there is no such stream.
        """
        digest = hashlib.blake2s(" ".join((self._stream, *self._filters)).encode(), digest_size=6).hexdigest()
        name = f"rmb-{digest}-{secrets.token_hex(4)}"  # dots, wildcards and blanks of filters have no place in a name
        config: dict[str, Any] = {
            "name": name,
            "deliver_policy": "by_start_sequence",
            "opt_start_seq": self.position + 1,
            "ack_policy": "none",
            "replay_policy": "instant",
            "inactive_threshold": FORGET_AFTER_S * _NS,
            "num_replicas": 1,
            "mem_storage": True,
            **await self._filter_config(),
        }
        question = {"stream_name": self._stream, "config": config}
        try:
            answer = await self._connection.api(f"CONSUMER.CREATE.{self._stream}.{name}", question)
        except JetStreamRefused as error:
            raise StreamGone(f"stream {self._stream}: {error.text}") from None
        self._consumer, self.pending = name, answer["num_pending"]
        self._deliveries, self._wanted = 0, 0

        def keep(message: Raw) -> None:
            self._arrived.append(message)
            self._something.set()

        async def subscribe(client: Any) -> None:
            self._client, self._inbox = client, client.new_inbox()
            await client.take(self._inbox, keep)

        await self._connection.calling(subscribe)

    async def _filter_config(self) -> dict[str, Any]:
        """How the server is to filter; what it cannot do is done here, when messages arrive."""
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

    async def read(self, bytes_max: int, wait_s: float) -> list[Stored]:
        """The next messages, at least one if there are any within `wait_s`; the first may exceed `bytes_max`.

        Raises:
            NatsUnavailable: the server is away.
            StreamGone: stream or consumer have been deleted.
        """
        clock = asyncio.get_running_loop().time
        until = clock() + wait_s
        self._take_arrived()
        asked = False
        while not self._ready and not (asked and self._wanted == 0 and clock() >= until):
            if self._wanted == 0:
                await self._ask(max(0.0, until - clock()))
                asked = True
            left_s = max(0.0, until - clock())
            if not await self._next(min(left_s, 2 * HEARTBEAT_S) + SETTLE_S_MAX):
                if left_s > 2 * HEARTBEAT_S:
                    raise StreamGone(f"stream {self._stream}: the server has forgotten who reads it")
                self._wanted = 0
        while self._ready and self._ready[-1].pending and self._wanted:  # the server has more at hand
            if not await self._next(SETTLE_S_MAX):
                self._wanted = 0
        return self._hand_out(bytes_max)

    def _hand_out(self, bytes_max: int) -> list[Stored]:
        messages: list[Stored] = []
        left = bytes_max
        while self._ready and (not messages or self._ready[0].size_bytes <= left):
            messages.append(self._ready.popleft())
            left -= messages[-1].size_bytes
            self.position, self.pending = messages[-1].sequence, messages[-1].pending
        return messages

    async def _ask(self, wait_s: float) -> None:
        """Ask for a batch; with `wait_s` the server keeps the question and answers it as messages come."""
        question: dict[str, Any] = {"batch": BATCH_MESSAGES}
        if wait_s > 0:
            question["expires"] = int(wait_s * _NS)
            if wait_s > 2 * HEARTBEAT_S:
                question["idle_heartbeat"] = int(HEARTBEAT_S * _NS)
        else:
            question["no_wait"] = True
        payload = json.dumps(question).encode()
        subject = f"$JS.API.CONSUMER.MSG.NEXT.{self._stream}.{self._consumer}"
        await self._connection.calling(lambda client: client.publish(subject, payload, reply=self._inbox))
        self._wanted = BATCH_MESSAGES

    async def _next(self, patience_s: float) -> bool:
        """Take what has come, at least one message or status; whether there was any in time."""
        if not self._arrived:
            self._something.clear()
            try:
                async with asyncio.timeout(patience_s):
                    await self._connection.calling(lambda _: self._something.wait())
            except TimeoutError:
                return False
        self._take_arrived()
        return True

    def _take_arrived(self) -> None:
        while self._arrived:
            self._take(self._arrived.popleft())

    def _take(self, message: Raw) -> None:
        if not message.reply:
            self._told(message)
            return
        place = place_of(message.reply)
        self._deliveries += 1
        self._wanted = max(0, self._wanted - 1)
        if place.delivery != self._deliveries:
            raise StreamGone("messages were dropped on the way, because they came faster than they were read")
        if self._filters_here and not any(matches(one, message.subject) for one in self._filters):
            if not self._ready:
                self.position = place.sequence
            return
        headers = parse(message.headers) if message.headers else ()
        self._ready.append(
            Stored(place.sequence, place.timestamp_ns, message.subject, headers, message.payload, place.pending)
        )

    def _told(self, message: Raw) -> None:
        """A status, `NATS/1.0 404 No Messages`: nothing more comes for the question, or the consumer has gone."""
        _, status, why = (message.headers.partition(b"\r\n")[0].decode() + "  ").split(" ", 2)
        if status in ("404", "408"):
            self._wanted = 0
        elif status != "100":
            raise StreamGone(f"stream {self._stream}: {why.strip() or f'status {status}'}")

    async def close(self) -> None:
        """Delete the consumer, as far as the server can be reached; it forgets it by itself otherwise."""
        client, self._client = self._client, None
        if client is None:
            return
        client.release(self._inbox)
        with suppress(NatsUnavailable, JetStreamRefused):
            await self._connection.api(f"CONSUMER.DELETE.{self._stream}.{self._consumer}")
