"""Reading and deleting the keys in the local copy of a KV bucket or an object store."""

from collections.abc import Callable
from contextlib import aclosing

import orjson

from rmb_peer.bridges.core.key_lists import OPERATION, Held
from rmb_peer.bridges.core.records import PUBLIC_KEY, from_stored, is_unchanged
from rmb_peer.bridges.core.signatures import Verifier
from rmb_peer.bridges.core.stores import ROLLUP, allows_rollup, is_kv_stream, keeps_subjects
from rmb_peer.bridges.nats.connection import ANSWER_S_MAX, NatsConnection
from rmb_peer.bridges.nats.cursor import StreamMessage
from rmb_peer.bridges.nats.scan import scan
from rmb_peer.bridges.nats.stamps import find_message
from rmb_peer.bridges.nats.stream import streams_with
from rmb_peer.bridges.nats.target import NotStored


async def bucket_with(connection: NatsConnection, filters: list[str], *, of_objects: bool = False) -> str | None:
    """Return the KV bucket or object store that stores these subjects unchanged, or `None` if they go elsewhere."""
    names = await streams_with(connection, filters)
    if len(names) != 1 or not (of_objects or is_kv_stream(names[0])):
        return None
    config = (await connection.api(f"STREAM.INFO.{names[0]}"))["config"]
    return names[0] if keeps_subjects(config) and (not of_objects or allows_rollup(config)) else None


async def latest_in(
    connection: NatsConnection,
    bucket: str,
    filter_: str,
    describe: Callable[[StreamMessage], Held],
    *,
    headers_only: bool = True,
) -> dict[str, Held]:
    """Return what `describe` makes of the latest message of each key."""
    async with aclosing(scan(connection, bucket, filter_, 0, headers_only=headers_only)) as messages:
        return {message.subject: describe(message) async for message in messages}


async def out_of_order(connection: NatsConnection, bucket: str, filter_: str, after: int) -> dict[str, int]:
    """Return the subjects whose copies `after` a sequence are not in source order, each with its first sequence."""
    first: dict[str, int] = {}
    latest: dict[str, int] = {}
    found = {}
    async with aclosing(scan(connection, bucket, filter_, after, headers_only=True)) as messages:
        async for message in messages:
            subject = message.subject
            if copied := from_stored(subject, message.headers, b""):
                first.setdefault(subject, message.sequence)
                if copied[0].sequence <= latest.get(subject, 0):
                    found[subject] = first[subject]
                latest[subject] = copied[0].sequence
    return found


async def is_intact(connection: NatsConnection, bucket: str, key: str, held: Held) -> bool:
    """Return whether a message is as the bridge wrote it. A program may have copied the bridge's headers."""
    if not held.time_ns:
        return True
    message = await find_message(connection, bucket, held.sequence)
    found = None if message is None else from_stored(key, message.headers, message.payload)
    return found is not None and is_unchanged(*found, Verifier(found[0].author))


async def delete_key(
    connection: NatsConnection, bucket: str, key: str, sequence: int, author: bytes, info: str = ""
) -> None:
    """Write a key's delete marker, if `sequence` is still its latest. No bridge sends the marker on to other sites.

    The marker of an object has the metadata `info`.

    Raises:
        NotStored: the bucket did not confirm it.
    """
    headers = {
        OPERATION.decode(): "DEL",
        "Nats-Expected-Last-Subject-Sequence": str(sequence),
        PUBLIC_KEY.decode(): author.hex(),
        **({ROLLUP.decode(): "sub"} if info else {}),
    }
    subject = connection.publish_subject(key)
    reply = await connection.calling(
        lambda client: client.request(subject, info.encode(), timeout=ANSWER_S_MAX, headers=headers)
    )
    try:
        ack = orjson.loads(reply.data)
    except orjson.JSONDecodeError:
        ack = None
    if not isinstance(ack, dict) or ack.get("stream") != bucket or "error" in ack:
        raise NotStored(f"cannot delete {key}: {reply.data[:200].decode(errors='replace')}")
