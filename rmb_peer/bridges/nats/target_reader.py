"""Searching the local JetStream for the copies that it holds."""

from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from typing import NamedTuple

from rmb_peer.bridges.core.records import Record, from_stored, is_unchanged
from rmb_peer.bridges.core.signatures import Verifier
from rmb_peer.bridges.nats.connection import NatsConnection
from rmb_peer.bridges.nats.cursor import StreamMessage
from rmb_peer.bridges.nats.peeker import reader
from rmb_peer.bridges.nats.stream import stream_facts


class StreamPosition(NamedTuple):
    """The target stream and sequence at which a replicated message is stored."""

    stream: str
    sequence: int


class TargetReader:
    """The methods of `Target` that read. They remove no message from a queue."""

    connection: NatsConnection

    async def stored_since(
        self,
        place: StreamPosition,
        author: bytes,
        stream: str,
        is_ignored: Callable[[str, str], bool] = lambda subject, stored_as: False,
        subjects: str = ">",
    ) -> AsyncGenerator[Record, None]:
        """Yield the messages that were copied from `author`'s remote `stream` and are stored locally after `place`.

        `place` names a local NATS stream and a sequence number in that stream. `is_ignored` gets each message's
        original and local subject.

        This finds messages that were stored just before a crash, or whose acknowledgement was lost.

        Raises:
            NatsUnavailable: the server is unreachable.
            StreamGone: the target stream no longer exists.
        """
        verifier = Verifier(author)
        async with aclosing(self.messages_since(place, subjects)) as messages:
            async for message in messages:
                found = from_stored(message.subject, message.headers, message.payload)
                if found is None or (found[0].author, found[0].stream) != (author, stream):
                    continue
                if is_ignored(found[0].subject, message.subject):
                    continue
                if is_unchanged(*found, verifier):  # a program may have copied the headers
                    yield found[0]

    async def messages_since(self, place: StreamPosition, subjects: str = ">") -> AsyncGenerator[StreamMessage, None]:
        """Yield what a local stream holds after `place`: at least all that was published on `subjects`."""
        facts = await stream_facts(self.connection, place.stream)
        if facts.last <= place.sequence:
            return
        config = (await self.connection.api(f"STREAM.INFO.{place.stream}"))["config"]
        # The stream's own subjects cannot narrow this: it keeps the messages of those that it no longer takes.
        filters = () if subjects == ">" or config.get("subject_transform") else (subjects,)
        version = (await self.connection.client()).connected_server_version
        if (version.major, version.minor) < (2, 10):  # it may reject a filter that only overlaps the stream's subjects
            filters = ()
        cursor = reader(self.connection, facts, filters, place.sequence)
        try:
            await cursor.open()
            while messages := await cursor.read(1024 * 1024, 0):
                for message in messages:
                    yield message
                if cursor.position >= facts.last:
                    break
        finally:
            await cursor.close()
