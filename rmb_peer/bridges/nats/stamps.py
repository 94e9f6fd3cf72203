"""Recognition of a message in a target stream, whose sequences are used again after a restore.

JetStream's acknowledgement has no timestamp. A copied message is therefore recognised by its timestamp at the source,
which the bridge knows without reading the message back.
"""

import base64
from contextlib import suppress
from typing import NamedTuple

from rmb_peer.bridges.core.headers import parse_stored
from rmb_peer.bridges.core.records import from_stored
from rmb_peer.bridges.nats.connection import NO_MESSAGE, JetStreamRefused, NatsConnection, NatsDenied
from rmb_peer.bridges.nats.cursor import Cursor, StreamMessage
from rmb_peer.bridges.nats.pulls import StreamGone
from rmb_peer.bridges.nats.stream import nanoseconds, stream_facts


class Stamp(NamedTuple):
    """When a message was first published, and when this stream stored it. The two differ only for a copy."""

    published_ns: int
    stored_ns: int


async def stamp_at(connection: NatsConnection, stream: str, sequence: int) -> Stamp | None:
    """Return the timestamps of the message at `sequence`, or `None` if the stream has none there."""
    message = await headers_across_leaf(connection, stream, sequence) or await message_at(connection, stream, sequence)
    if message is None or message.sequence != sequence:
        return None
    copied = from_stored(message.subject, message.headers, b"")
    return Stamp((message if copied is None else copied[0]).timestamp_ns, message.timestamp_ns)


async def headers_across_leaf(connection: NatsConnection, stream: str, sequence: int) -> StreamMessage | None:
    """Return a log's first message from `sequence` on, without its payload, if the connection has a domain.

    `message_at` gets the payload in base64, and a leaf node closes its link if that exceeds `max_payload`.
    `None` proves nothing: the stream may allow no further consumer, or the consumer's replica may lag.
    """
    if not connection.has_domain:
        return None
    with suppress(StreamGone, NatsDenied):
        if (await stream_facts(connection, stream)).retention == "limits":  # a consumer could empty other streams
            cursor = Cursor(connection, stream, (), sequence - 1, headers_only=True)
            await cursor.open()
            try:
                return next((one for one in await cursor.read(1, 0) if one.sequence >= sequence), None)
            finally:
                await cursor.close()
    return None


async def message_at(
    connection: NatsConnection, stream: str, place: int | str, *, after: int | None = None
) -> StreamMessage | None:
    """Return the message at a sequence, or on a subject the last or the next `after` a sequence; else `None`."""
    request = {"seq" if isinstance(place, int) else "last_by_subj": place}
    if after is not None:
        request = {"seq": after + 1, "next_by_subj": place}
    try:
        message = (await connection.api(f"STREAM.MSG.GET.{stream}", request))["message"]
    except JetStreamRefused as error:
        if error.code == NO_MESSAGE:
            return None
        raise
    headers = parse_stored(base64.b64decode(message.get("hdrs", "")))
    payload = base64.b64decode(message.get("data", ""))
    return StreamMessage(message["seq"], nanoseconds(message["time"]), message["subject"], headers, payload, 0)
