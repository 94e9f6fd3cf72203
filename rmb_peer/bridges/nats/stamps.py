"""Recognition of a message in a target stream, whose sequences are used again after a restore.

JetStream's acknowledgement has no timestamp. A copied message is therefore recognised by its timestamp at the source,
which the bridge knows without reading the message back.
"""

import base64
from collections.abc import Mapping
from typing import Any, NamedTuple

from rmb_peer.bridges.core.headers import parse_stored
from rmb_peer.bridges.core.records import from_stored
from rmb_peer.bridges.nats.connection import NO_MESSAGE, JetStreamRefused, NatsConnection
from rmb_peer.bridges.nats.cursor import StreamMessage
from rmb_peer.bridges.nats.replicas import encodable_bytes, from_replica, needs_replica
from rmb_peer.bridges.nats.stream import nanoseconds


class Stamp(NamedTuple):
    """When a message was first published, and when this stream stored it. The two differ only for a copy."""

    published_ns: int
    stored_ns: int


async def stamp_at(connection: NatsConnection, stream: str, sequence: int) -> Stamp | None:
    """Return the timestamps of the message at `sequence`, or `None` if the stream has none there."""
    if (message := await find_message(connection, stream, sequence)) is None:
        return None
    copied = from_stored(message.subject, message.headers, b"")
    return Stamp((message if copied is None else copied[0]).timestamp_ns, message.timestamp_ns)


async def find_message(
    connection: NatsConnection,
    stream: str,
    place: int | str,
    *,
    after: int | None = None,
    config: Mapping[str, Any] | None = None,
) -> StreamMessage | None:
    """Like `message_at`, but also for a large message behind a leaf node. The stream's `config` saves a request.

    Only the leader says that there is no such message. A replica may return one that the leader has just removed.
    """
    if connection.has_domain:
        config = config or (await connection.api(f"STREAM.INFO.{stream}"))["config"]
    if not config or not needs_replica(connection, config):
        return await message_at(connection, stream, place, after=after)
    if isinstance(place, int):
        found = await from_replica(connection, config, ">", place - 1)
        return found if found and found.sequence == place else await message_at(connection, stream, place)
    found = await from_replica(connection, config, place, after)
    is_exact = found and after is not None and (found.sequence == after + 1 or config["num_replicas"] == 1)
    if found is None or not (is_exact or found.size_bytes > encodable_bytes(connection)):
        return await message_at(connection, stream, place, after=after)
    while after is None and (later := await find_message(connection, stream, place, after=found.sequence)):
        found = later
    return found


async def message_at(
    connection: NatsConnection, stream: str, place: int | str, *, after: int | None = None
) -> StreamMessage | None:
    """Return the leader's message at a sequence, or on a subject the last or the next `after` a sequence, if any."""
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
