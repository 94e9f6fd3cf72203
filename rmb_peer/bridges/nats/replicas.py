"""Reading one message from any replica of a stream, for a bridge behind a leaf node.

The leader's `STREAM.MSG.GET` sends a message in base64, and a leaf node closes its link if that exceeds `max_payload`.
A consumer and a direct get send it as it is. But either may use a replica that lags, so finding nothing proves nothing.
"""

import asyncio
import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from nats.protocol.command import pub_cmd

from rmb_peer.bridges.core.headers import LINE_END, parse_stored
from rmb_peer.bridges.nats.connection import ANSWER_S_MAX, NatsConnection, NatsDenied
from rmb_peer.bridges.nats.cursor import Cursor, StreamMessage
from rmb_peer.bridges.nats.pulls import StreamGone
from rmb_peer.bridges.nats.stream import nanoseconds
from rmb_peer.transport.nats_client import Client, Denial, Raw

_FIRST_ADDED_HEADER = b"Nats-Stream: "


def encodable_bytes(connection: NatsConnection) -> int:
    """Return the size up to which a message still passes a leaf node when the leader sends it."""
    return (connection.max_payload - 1024) * 7 // 10


def needs_replica(connection: NatsConnection, config: Mapping[str, Any]) -> bool:
    """Return whether a stream with this configuration can hold a message that its leader must not be asked for."""
    return connection.has_domain and not 0 < config["max_msg_size"] <= encodable_bytes(connection)


def why_unreadable(connection: NatsConnection, config: Mapping[str, Any]) -> str:
    """Return why reading a stream could close the link of a leaf node, with the remedy; or an empty string."""
    if not needs_replica(connection, config) or config["retention"] == "limits" or config.get("allow_direct"):
        return ""
    name = config["name"]
    return (
        f"reading a large job of the queue {name} would close the link of a leaf node: run "
        f"`nats stream edit {name} --allow-direct`, or limit its `max_msg_size` to {encodable_bytes(connection)}"
    )


async def from_replica(
    connection: NatsConnection, config: Mapping[str, Any], subject: str, after: int | None
) -> StreamMessage | None:
    """Return a replica's next message on `subject` after a sequence, or without one its last.

    Raises:
        StreamGone: the stream is a queue that allows no direct gets.
    """
    if why := why_unreadable(connection, config):
        raise StreamGone(why)
    if config["retention"] == "limits":  # a consumer could empty other streams
        with suppress(StreamGone, NatsDenied):  # the stream may allow no further consumer
            return await _consume(connection, config["name"], subject, after)
    return await _get_directly(connection, config["name"], subject, after) if config.get("allow_direct") else None


async def _consume(connection: NatsConnection, stream: str, subject: str, after: int | None) -> StreamMessage | None:
    cursor = Cursor(connection, stream, () if subject == ">" else (subject,), after or 0, from_last=after is None)
    await cursor.open()
    try:
        return next((one for one in await cursor.read(1, 0) if one.sequence > (after or 0)), None)
    finally:
        await cursor.close()


async def _get_directly(
    connection: NatsConnection, stream: str, subject: str, after: int | None
) -> StreamMessage | None:
    request = {"last_by_subj": subject} if after is None else {"seq": after + 1, "next_by_subj": subject}
    response = await _request(connection, f"{connection.api_prefix}.DIRECT.GET.{stream}", json.dumps(request).encode())
    # NATS appends its headers to those of the message, which can have the same names.
    own, is_found, added = response.headers.rpartition(_FIRST_ADDED_HEADER)
    name, *lines = added.decode(errors="replace").split(LINE_END.decode())
    if not is_found or name != stream:  # a NATS mirror may respond too, and can have left messages out
        return None
    values = {header: value for header, _, value in (line.partition(": ") for line in lines)}
    return StreamMessage(
        int(values["Nats-Sequence"]),
        nanoseconds(values["Nats-Time-Stamp"]),
        values["Nats-Subject"],
        parse_stored(own + LINE_END),
        response.payload,
        0,
    )


async def _request(connection: NatsConnection, subject: str, payload: bytes) -> Raw:
    """Like `NatsConnection.request`, but keep the response's headers as they are."""
    inbox = ""

    async def request(client: Client) -> Raw:
        nonlocal inbox
        inbox = client.new_inbox()
        responses: asyncio.Queue[Raw] = asyncio.Queue()
        try:
            await client.take(inbox, responses.put_nowait)
            await client.write(pub_cmd(subject, inbox, payload))
            async with asyncio.timeout(ANSWER_S_MAX):
                return await responses.get()
        finally:
            client.release(inbox)

    return await connection.calling(request, lambda _, denial: denial in (Denial(True, subject), Denial(False, inbox)))
