"""Reading a stream to the end that its leader knows. NATS may put a consumer on a replica that lags."""

from collections.abc import AsyncGenerator

from rmb_peer.bridges.nats.connection import NatsConnection
from rmb_peer.bridges.nats.cursor import Cursor, StreamMessage
from rmb_peer.bridges.nats.stamps import message_at
from rmb_peer.bridges.nats.stream import stream_facts

_SCAN_BYTES = 1024 * 1024


async def scan(
    connection: NatsConnection, stream: str, filter_: str, after: int, *, headers_only: bool
) -> AsyncGenerator[StreamMessage, None]:
    """Yield the messages `after` a sequence that match `filter_`."""
    cursor = Cursor(connection, stream, (filter_,), after, headers_only=headers_only)
    await cursor.open()
    try:
        while cursor.pending:
            for message in await cursor.read(_SCAN_BYTES, 0):
                after = message.sequence
                yield message
    finally:
        await cursor.close()
    end = (await stream_facts(connection, stream)).last
    while after < end and (missed := await message_at(connection, stream, filter_, after=after)):
        after = missed.sequence
        yield missed
