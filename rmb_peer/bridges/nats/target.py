"""Writes records into the local JetStream in their order, and says what is stored.

A record is published only if a local stream captures its subject, and only that stream's acknowledgement counts.
Many records are on their way at once; the position of a subscription
moves with the confirmations, one after the other. A record that the server has had before is stored: its message id
says so within the server's window for duplicates, and `stored_since` looks beyond that.
"""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from dataclasses import dataclass, field
from itertools import count
from typing import Any, NamedTuple

import orjson
from nats.protocol.command import hpub_cmd

from rmb_peer.bridges.core.headers import serialize
from rmb_peer.bridges.core.positions import WINDOW
from rmb_peer.bridges.core.records import Record, from_stored, headers_at_target
from rmb_peer.bridges.core.subjects import matches
from rmb_peer.bridges.nats.connection import ANSWER_S_MAX, NatsConnection, Raw
from rmb_peer.bridges.nats.peeking import reader
from rmb_peer.bridges.nats.stream import stream_facts, streams_with, subjects_of

ROUTES_TTL_S = 5.0
"""How long the subjects of the local streams are cached."""


class NotStored(Exception):
    """The server did not store a record; trying again may help. The text says what to do, where that is known."""


class Place(NamedTuple):
    """Where a record is stored: stream and sequence at the target."""

    stream: str
    sequence: int


@dataclass
class _Batch:
    """The messages of one call of `Target.store`.

    Attributes:
        messages: each record with its header block and the stream that captures it.
        results: by index in `messages`, where it was stored or why not.
    """

    number: int
    messages: list[tuple[Record, bytes, str]] = field(default_factory=list)
    results: dict[int, Place | str] = field(default_factory=dict)
    changed: asyncio.Event = field(default_factory=asyncio.Event)


class Target:
    """Publishes into one NATS server. Several calls of `store` may run at the same time."""

    def __init__(self, connection: NatsConnection) -> None:
        """Write through this connection."""
        self.connection = connection
        self._client: Any = None
        self._inbox = ""
        self._subscribing = asyncio.Lock()
        self._numbers = count()
        self._batches: dict[str, _Batch] = {}
        self._routes: dict[str, str] = {}
        self._routes_expire_s = 0.0

    async def store(
        self, records: Sequence[tuple[Record, bytes]]
    ) -> AsyncGenerator[Sequence[tuple[Record, Place]], None]:
        """Store records with their signatures; yields them in order, some at a time, when they are confirmed.

        Raises:
            NotStored: the server refused one; those before it are stored.
            NatsUnavailable: the server is away.
        """
        batch = _Batch(next(self._numbers))
        failure = await self._prepare(batch, records)
        self._batches[str(batch.number)] = batch
        sent = done = 0
        try:
            while done < len(batch.messages):
                if sent < len(batch.messages) and sent - done <= WINDOW // 2:
                    indexes = range(sent, min(done + WINDOW, len(batch.messages)))
                    await self._publish(batch, indexes)
                    sent = indexes.stop
                confirmed = []
                while isinstance(result := batch.results.get(done), Place):
                    confirmed.append((batch.messages[done][0], result))
                    done += 1
                if confirmed:
                    yield confirmed
                elif result is None:
                    await self._wait(batch, batch.messages[done][0])
                if isinstance(result, str):
                    raise NotStored(result)
        except NotStored:
            self._routes = {}
            raise
        finally:
            del self._batches[str(batch.number)]
        if failure is not None:
            raise NotStored(failure)

    async def _prepare(self, batch: _Batch, records: Sequence[tuple[Record, bytes]]) -> str | None:
        """Add records to the batch up to the first that must not be published now; return why it must not."""
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._routes_expire_s:
            self._routes, self._routes_expire_s = {}, now_s + ROUTES_TTL_S
        for record, signature in records:
            stream = self._cached_stream(record.subject) or await self._look_up_stream(record.subject)
            if stream is None:
                return _no_stream(record)
            block = serialize(headers_at_target(record, signature))
            size_bytes = len(block) + len(record.payload)
            if size_bytes > self.connection.max_payload:
                return (
                    f"message {record.sequence} on {record.subject} has {size_bytes} bytes with its headers, and this "
                    f"server takes {self.connection.max_payload}: raise its max_payload"
                )
            batch.messages.append((record, block, stream))
        return None

    def _cached_stream(self, subject: str) -> str | None:
        for filter_, stream in self._routes.items():
            if matches(filter_, subject):
                return stream
        return None

    async def _look_up_stream(self, subject: str) -> str | None:
        for stream in await streams_with(self.connection, (subject,)):
            filters = await subjects_of(self.connection, stream)
            self._routes.update(dict.fromkeys(filters, stream))
        return self._cached_stream(subject)

    async def _publish(self, batch: _Batch, indexes: range) -> None:
        """Write many messages at once: one by one each would be a packet of its own."""
        client = await self.connection.calling(self._listening)
        commands = []
        for index in indexes:
            record, block, _ = batch.messages[index]
            commands.append(hpub_cmd(record.subject, f"{self._inbox}.{batch.number}-{index}", block, record.payload))
        await self.connection.calling(lambda _: client.write(b"".join(commands)))

    async def _listening(self, client: Any) -> Any:
        """The connection, with a subscription for confirmations."""
        async with self._subscribing:
            if client is not self._client:
                self._client, self._inbox = client, client.new_inbox()
                try:
                    await client.take(f"{self._inbox}.*", self._heard)
                except BaseException:
                    self.close()
                    raise
        return client

    def close(self) -> None:
        """End the subscription for confirmations; a later `store` creates a new one."""
        client, self._client = self._client, None
        if client is not None:
            client.release(f"{self._inbox}.*")

    def _heard(self, message: Raw) -> None:
        number, _, digits = message.subject.rpartition(".")[2].partition("-")
        batch = self._batches.get(number)
        if batch is None or not digits.isdecimal() or (index := int(digits)) >= len(batch.messages):
            return
        record, _, stream = batch.messages[index]
        if (result := _result(message, record, stream)) is not None:
            batch.results.setdefault(index, result)
            batch.changed.set()

    async def _wait(self, batch: _Batch, record: Record) -> None:
        """Wait for further confirmations."""
        batch.changed.clear()
        try:
            async with asyncio.timeout(ANSWER_S_MAX):
                await self.connection.calling(lambda _: batch.changed.wait())
        except TimeoutError:
            raise NotStored(f"no confirmation for message {record.sequence} on {record.subject}") from None

    async def stored_since(self, place: Place, author: bytes, stream: str) -> AsyncGenerator[Record, None]:
        """Records of one author's stream that the target has got behind a place.

        What was being stored when this program was killed, or when a confirmation was lost, is found here.

        Raises:
            NatsUnavailable: the server is away.
            StreamGone: the target stream is not there any more.
        """
        facts = await stream_facts(self.connection, place.stream)
        cursor = reader(self.connection, facts, (), place.sequence)
        try:
            await cursor.open()
            while messages := await cursor.read(8 * 1024 * 1024, 0):
                for message in messages:
                    found = from_stored(message.subject, message.headers, message.payload)
                    if found is not None and (found[0].author, found[0].stream) == (author, stream):
                        yield found[0]
        finally:
            await cursor.close()


def _result(reply: Raw, record: Record, stream: str) -> Place | str | None:
    """Return where a record was stored or why not; `None` for the reply of a service that listens on its subject."""
    if reply.headers.startswith(b"NATS/1.0 503"):
        return _no_stream(record)
    try:
        ack = orjson.loads(reply.payload)
    except orjson.JSONDecodeError:
        return None
    if not isinstance(ack, dict):
        return None
    error, sequence = ack.get("error"), ack.get("seq")
    if isinstance(error, dict) and ack.get("stream", stream) == stream and ("stream" in ack or "err_code" in error):
        return f"message {record.sequence} on {record.subject}: {error.get('description', 'rejected')}"
    if error is None and ack.get("stream") == stream and isinstance(sequence, int) and sequence > 0:
        return Place(stream, sequence)
    return None


def _no_stream(record: Record) -> str:
    return (
        f"no stream takes the subject {record.subject} of message {record.sequence}: "
        "create one, or add the subject to a stream"
    )
