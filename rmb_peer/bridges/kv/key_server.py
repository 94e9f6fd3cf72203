"""The publisher's part in comparing a KV bucket with its copy (spec bridge 5.4). It keeps no state."""

from typing import TYPE_CHECKING

from rmb_peer.bridges.core.key_lists import KeyPage, Revision, is_marker
from rmb_peer.bridges.core.records import came_from_elsewhere
from rmb_peer.bridges.core.requests import MessagesRequest, Reply
from rmb_peer.bridges.messages.sources import OwnStream
from rmb_peer.bridges.nats.connection import NatsConnection
from rmb_peer.bridges.nats.cursor import Cursor, StreamMessage
from rmb_peer.bridges.nats.stamps import message_at
from rmb_peer.bridges.nats.stream import check_not_recreated, stream_facts

if TYPE_CHECKING:
    from nacl.signing import SigningKey

PAGE_BYTES = 96 * 1024
"""Maximum size of the subjects and headers that are read for one page of keys."""


async def answer_keys(
    connection: NatsConnection, key: "SigningKey", question: MessagesRequest, filters: tuple[str, ...]
) -> Reply:
    """Return the next revisions after `question.after` that match `filters`; with `key_value`, one and its record."""
    facts = await stream_facts(connection, question.stream)
    if facts.retention != "limits":  # no bucket, and a consumer would remove its messages
        return Reply(facts.name, facts.incarnation_ns)
    cursor = Cursor(connection, facts.name, filters, question.after, headers_only=not question.key_value)
    await cursor.open()
    try:
        messages = await cursor.read(1 if question.key_value else PAGE_BYTES, 0)
        more = bool(cursor.pending)
    finally:
        await cursor.close()
    after = messages[-1].sequence if messages else question.after
    missed = None if more else await _next_at_leader(connection, facts.name, filters, after)
    if missed and (not messages or missed.sequence <= facts.last):  # the list of a busy bucket must end too
        messages = messages or [missed]
        more = True
    revisions = [
        Revision(subject, sequence, 0 if came_from_elsewhere(headers) else time_ns, is_marker(headers))
        for sequence, time_ns, subject, headers, *_ in messages
    ]
    records = OwnStream(question.network, key, facts).records(messages) if question.key_value else []
    first = 0 if more else await _first_kept(connection, facts.name)
    await check_not_recreated(connection, facts)
    page = KeyPage(filters, revisions, facts.last, more, first, is_confirmed=not more and missed is None)
    return Reply(facts.name, facts.incarnation_ns, first=page.first, records=records, keys=page)


async def _next_at_leader(
    connection: NatsConnection, bucket: str, filters: tuple[str, ...], after: int
) -> StreamMessage | None:
    """Return the next matching message that the leader has. NATS may put a consumer on a replica that lags."""
    found = [await message_at(connection, bucket, filter_, after=after) for filter_ in filters]
    return min(filter(None, found), key=lambda message: message.sequence, default=None)


async def _first_kept(connection: NatsConnection, bucket: str) -> int:
    """Return `KeyPage.first`. It is read after the keys, so that it reflects a purge during the listing."""
    info = await connection.api(f"STREAM.INFO.{bucket}")
    if info["config"].get("max_age") and info["config"].get("allow_msg_ttl"):
        return 0  # a message with `Nats-TTL: never` outlives newer ones
    return int(info["state"]["first_seq"])
