"""Answers `bridge.messages`: what is published here, and what is held here of other authors, to those who may read it.

A flow is a chain of questions of one subscriber. It keeps a cursor in the stream, so that the next question goes on
where the last answer ended, without asking the server anew. A question that waits is answered the moment something
comes.
"""

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Protocol

from rmb_peer.bridges.core.positions import Position
from rmb_peer.bridges.core.questions import Question, Reply
from rmb_peer.bridges.core.records import Record, came_from_elsewhere, encode, from_stored
from rmb_peer.bridges.core.signatures import sign
from rmb_peer.bridges.core.subjects import intersection, overlap, without_covered
from rmb_peer.bridges.errors import NotPublished, NotReadable, OriginAway, Readers
from rmb_peer.bridges.following import Follower
from rmb_peer.bridges.nats.connection import NatsConnection, NatsUnavailable
from rmb_peer.bridges.nats.cursor import Cursor, Stored, StreamGone
from rmb_peer.bridges.nats.peeking import Peeker, reader
from rmb_peer.bridges.nats.stream import StreamFacts, stream_facts, streams_with
from rmb_peer.bridges.signing_work import in_thread_unless_few
from rmb_peer.direct.core.peers import peer_name
from rmb_peer.protocol.errors import PeerError

if TYPE_CHECKING:
    from nacl.signing import SigningKey

FLOWS_MAX = 256
"""Flows that keep a cursor. Beyond that, the twin with the most flows loses its least recently used one, and gets a
new cursor with its next request."""


@dataclass(frozen=True)
class Publication:
    """Subjects of a local stream that others may read.

    Attributes:
        subject: filter with NATS wildcards.
        stream: the local stream that holds them.
        readers: who may; nobody by default.
    """

    subject: str
    stream: str
    readers: Readers = frozenset()


class Source(Protocol):
    """Makes records of the messages that a cursor reads."""

    name: str
    incarnation_ns: int
    first: int

    def records(self, messages: Sequence[Stored]) -> list[tuple[bytes, bytes]]:
        """The records among these messages, as bytes with signatures."""
        ...

    def through(self, cursor: Cursor | Peeker) -> int:
        """No further matching record up to and with this sequence of the author's stream."""
        ...


class OwnStream:
    """A stream of ours: its messages are signed when they are asked for."""

    def __init__(self, network: str, key: "SigningKey", facts: StreamFacts) -> None:
        """Sign with this key."""
        self.name, self.incarnation_ns, self.first = facts.name, facts.incarnation_ns, facts.first
        self._network, self._key, self._author = network, key, bytes(key.verify_key)

    def records(self, messages: Sequence[Stored]) -> list[tuple[bytes, bytes]]:
        """See `Source`. What another bridge has stored here is not sent back to where it came from."""
        records = [
            encode(
                Record(
                    self._network,
                    self._author,
                    self.name,
                    self.incarnation_ns,
                    message.sequence,
                    message.timestamp_ns,
                    message.subject,
                    message.headers,
                    message.payload,
                )
            )
            for message in messages
            if not came_from_elsewhere(message.headers)
        ]
        return list(zip(records, sign(self._key, records), strict=True))

    def through(self, cursor: Cursor | Peeker) -> int:
        """See `Source`."""
        return cursor.position


class HeldStream:
    """Records of another author that are stored here, with that author's signatures."""

    first = 0  # what expired at the author may be here, and the other way round

    def __init__(self, author: bytes, name: str, after: int, position: Callable[[], Position]) -> None:
        """Hand on what is behind `after`; `position` says up to where all of it is here."""
        self.name = name
        self._author = author
        self._position = position
        self._known = position()
        self.incarnation_ns = self._known.incarnation_ns
        self._last = after

    def records(self, messages: Sequence[Stored]) -> list[tuple[bytes, bytes]]:
        """See `Source`."""
        found = []
        for message in messages:
            held = from_stored(message.subject, message.headers, message.payload)
            if held is None:
                continue
            record, signature = held
            if (record.author, record.stream, record.incarnation_ns) != (self._author, self.name, self.incarnation_ns):
                continue
            if record.sequence > self._last:
                found.append((encode(record), signature))
                self._last = record.sequence
        if not messages:  # all that was here when the position was read has been handed on
            self._last = max(self._last, self._known.sequence)
        self._known = self._position()
        return found

    def through(self, cursor: Cursor | Peeker) -> int:
        """See `Source`."""
        return self._last


@dataclass
class _Flow:
    """The place of one subscriber in one stream."""

    filters: tuple[str, ...]
    cursor: Cursor | Peeker | None = None
    source: Source | None = None
    through: int = 0
    busy: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def close(self) -> None:
        cursor, self.cursor = self.cursor, None
        if cursor is not None:
            await cursor.close()


class MessageServer:
    """Answers questions about the publications of one author, and about the authors that are followed here.

    Attributes:
        counts: messages sent, and questions refused.
        last_errors: what is wrong with a stream, by its name.
    """

    def __init__(
        self,
        network: str,
        key: "SigningKey",
        connection: NatsConnection,
        publications: Sequence[Publication],
        followers: Sequence[Follower] = (),
    ) -> None:
        """Publish these, and hand on what these followers have stored."""
        self._network = network
        self._key = key
        self.author = bytes(key.verify_key)
        self._connection = connection
        self.publications = tuple(publications)
        self.followers = tuple(followers)
        self._flows: OrderedDict[tuple[int, str, bytes, bytes], _Flow] = OrderedDict()
        self.counts: Counter[str] = Counter()
        self.last_errors: dict[str, str] = {}

    async def answer(self, twin: int, data: bytes) -> bytes:
        """Answer a question of a twin.

        Raises:
            PeerError: why it is not answered; the asker is told.
        """
        try:
            question = Question.from_bytes(data)
            if question.network != self._network:
                raise NotPublished(f"this bridge belongs to the network {self._network!r}")
            allowed = self._allowed(twin, question)
            if not question.stream:
                return Reply(streams=sorted(allowed)).to_bytes()
            if question.stream not in allowed:
                raise NotPublished(f"no stream {question.stream!r} with these subjects is published here")
        except PeerError as error:
            self.counts[f"refused: {type(error).__name__}"] += 1
            raise
        try:
            reply = await self._read(twin, question, allowed[question.stream])
        except (NatsUnavailable, StreamGone) as error:
            self.last_errors[question.stream] = str(error)
            raise OriginAway(f"the publisher's stream cannot be read now: {error}") from None
        self.last_errors.pop(question.stream, None)
        self.counts["messages sent"] += len(reply.records)
        return reply.to_bytes()

    def _allowed(self, twin: int, question: Question) -> dict[str, tuple[str, ...]]:
        """Stream -> the subjects that are asked for, offered here and readable for this twin."""
        shared: dict[str, list[str]] = {}
        refused = False
        for stream, subject, readers in self._offered(question.author):
            both = [one for asked in question.filters if (one := intersection(asked, subject))]
            if both and readers is not None and twin not in readers:
                refused = True
            elif both:
                shared.setdefault(stream, []).extend(both)
        if refused and not shared:
            raise NotReadable(
                f"{peer_name(twin)} may not read {' '.join(question.filters)}: ask the publisher to add it"
            )
        if not shared:
            raise NotPublished(f"nothing under {' '.join(question.filters)} of this author is to be had here")
        return {stream: without_covered(filters) for stream, filters in shared.items()}

    def _offered(self, author: bytes) -> Iterator[tuple[str, str, Readers]]:
        if author == self.author:
            yield from ((one.stream, one.subject, one.readers) for one in self.publications)
        for follower in self._following(author):
            for stream in follower.streams:
                yield stream, follower.subscription.subject, follower.subscription.readers

    def _following(self, author: bytes) -> list[Follower]:
        return [follower for follower in self.followers if follower.subscription.author == author]

    async def _read(self, twin: int, question: Question, filters: tuple[str, ...]) -> Reply:
        clock = asyncio.get_running_loop().time
        until = clock() + question.wait_s
        key = (twin, question.stream, question.author, question.flow)
        flow = self._flows.get(key)
        if flow is None or flow.filters != filters:
            flow = await self._new_flow(key, filters)
        else:
            self._flows.move_to_end(key)
        async with flow.busy:  # questions of one flow are answered one after the other
            try:
                cursor, source = await self._opened(flow, question)
                if self._flows.get(key) is not flow:
                    raise StreamGone("evicted")
                after = flow.through
                records: list[tuple[bytes, bytes]] = []
                while not records:  # messages that are no records of this author make no answer
                    messages = await cursor.read(question.bytes_max, max(0.0, until - clock()))
                    payloads = [message.payload for message in messages]
                    records = await in_thread_unless_few(partial(source.records, messages), payloads)
                    if not messages:
                        break
                flow.through = source.through(cursor)
            except (NatsUnavailable, StreamGone):
                await flow.close()  # the next request opens a new cursor
                if self._flows.get(key) is not flow:  # not a fault of the stream
                    raise OriginAway("the cursor was closed because too many are open: try again") from None
                raise
            finally:
                if self._flows.get(key) is not flow:  # evicted during this request
                    await flow.close()
            return Reply(
                stream=source.name,
                incarnation_ns=source.incarnation_ns,
                after=after,
                records=records,
                through=flow.through,
                first=source.first,
                pending=cursor.pending,
            )

    async def _new_flow(self, key: tuple[int, str, bytes, bytes], filters: tuple[str, ...]) -> _Flow:
        evicted = self._flows.pop(key, None)
        flow = self._flows[key] = _Flow(filters)
        if len(self._flows) > FLOWS_MAX:
            ((largest, _),) = Counter(twin for twin, *_ in self._flows).most_common(1)
            evicted = self._flows.pop(next(one for one in self._flows if one[0] == largest))
        if evicted is not None:
            await evicted.close()
        return flow

    async def _opened(self, flow: _Flow, question: Question) -> tuple[Cursor | Peeker, Source]:
        if flow.cursor is None or flow.source is None:
            if question.author == self.author:
                facts = await stream_facts(self._connection, question.stream)
                same = question.incarnation_ns in (0, facts.incarnation_ns)
                flow.through = question.after if same else 0
                flow.source = OwnStream(self._network, self._key, facts)
                cursor = reader(self._connection, facts, flow.filters, flow.through)
            else:
                flow.source, cursor = await self._held(flow, question)
            await cursor.open()
            flow.cursor = cursor
        return flow.cursor, flow.source

    async def _held(self, flow: _Flow, question: Question) -> tuple[Source, Cursor | Peeker]:
        """Records of another author, read from the beginning of the stream here that has them."""
        stream = question.stream
        followers = [
            one
            for one in self._following(question.author)
            if stream in one.streams and any(overlap(one.subscription.subject, asked) for asked in flow.filters)
        ]

        def position() -> Position:
            """Up to where everything is here: as far as the slowest of the subscriptions that share these subjects."""
            return min((one.streams[stream] for one in followers), key=lambda at: (at.incarnation_ns, at.sequence))

        same = question.incarnation_ns in (0, position().incarnation_ns)
        flow.through = question.after if same else 0
        source = HeldStream(question.author, stream, flow.through, position)
        locals_ = await streams_with(self._connection, flow.filters)
        if len(locals_) != 1:
            raise StreamGone(f"the subjects {' '.join(flow.filters)} are in {len(locals_)} streams here, not in one")
        facts = await stream_facts(self._connection, locals_[0])
        return source, reader(self._connection, facts, flow.filters, 0)

    async def close(self) -> None:
        """Give all cursors back."""
        while self._flows:
            await self._flows.popitem()[1].close()
