"""Finds a sender's messages by their idempotency key, and tells repeats from originals.

There is no index, which every waiting message would pay for. A search reads a site's queues in short steps.
"""

from collections.abc import AsyncIterator, Collection, Sequence
from itertools import takewhile
from typing import NamedTuple

from rmb_peer.durable import keys
from rmb_peer.durable.backlog import Call
from rmb_peer.durable.base import MessageId
from rmb_peer.durable.local_messages import key_of
from rmb_peer.durable.queue import lua_source, parse_record
from rmb_peer.durable.wire import command_of, key_digest
from rmb_peer.protocol.pb.durable_pb2 import Message, Record

_PAGE = lua_source("key_search.lua")


class KeyedMessage(NamedTuple):
    """A message without an outcome. Its record has no payload."""

    uid: str
    record: Record

    def repeats(self, first: "KeyedMessage") -> bool:
        """Return whether the receiver takes this message for a duplicate of the earlier one."""
        return not self.record.version or self.record.version == first.record.version

    def replaces(self, earlier: "KeyedMessage") -> bool:
        """Return whether the receiver would put this message in the place of an earlier one that waits."""
        message = earlier.record.message
        is_like = message.one_way and command_of(message) == command_of(self.record.message)
        return is_like and bool(message.key) and not earlier.record.duplicate and not self.repeats(earlier)


def key_name(site: int | str, key: bytes) -> str:
    """Return the name under which the sender keeps the repeats and the outcome of a key."""
    return f"key {site} {key_digest(key).hex()}"


def repeats_of(uid: str, messages: Sequence[KeyedMessage]) -> list[KeyedMessage]:
    """Return those of one key's messages that repeat the message `uid`; none if that is a repeat itself."""
    while messages:
        first = messages[0]
        repeats = list(takewhile(lambda one: one.repeats(first), messages[1:]))  # noqa: B023 - used at once
        if first.uid == uid:
            return repeats
        messages = messages[1 + len(repeats) :]
    return []


async def messages_with_key(call: Call, sites: Collection[str], key: bytes) -> list[KeyedMessage]:
    """Return the messages with this key that have no outcome, oldest first. `sites` are one site's names and id."""
    queued: dict[int, KeyedMessage] = {}
    for site in sites:  # first, so that a message which is delivered meanwhile is still found
        lanes = await call("SMEMBERS", keys.LANES_PREFIX + site)
        for queue in (site, *(lane.decode() for lane in lanes)):
            queued |= {order: one async for order, one in _queued(call, queue, key)}
    delivered = [one for site in sites async for one in _delivered(call, site, key)]
    delivered.sort(key=lambda one: one.record.duplicate)
    uids = {one.uid for one in delivered}
    return delivered + [queued[order] for order in sorted(queued) if queued[order].uid not in uids]


async def _queued(call: Call, queue: str, key: bytes) -> AsyncIterator[tuple[int, KeyedMessage]]:
    field = Message(key=key).SerializeToString()[1:]  # without its tag, so that it matches `former_key` too
    after = 0
    while found := await call("EVAL", _PAGE, 1, keys.QUEUE_PREFIX + queue, keys.MESSAGE_PREFIX, after, field):
        after, *candidates = found
        for name, order in candidates:
            uid = MessageId.parse(name).uid
            record = parse_record(await call("GET", keys.MESSAGE_PREFIX + name.decode()), uid)
            if record and key_of(record.message) == key:
                record.message.ClearField("payload")
                small = Record()
                small.CopyFrom(record)  # protobuf keeps a cleared field's memory
                yield int(order), KeyedMessage(uid, small)


async def _delivered(call: Call, site: str, key: bytes) -> AsyncIterator[KeyedMessage]:
    for member in await call("SMEMBERS", keys.REPEATS_PREFIX + key_name(site, key)):
        name = member.decode().removeprefix("first ")
        uid = name.partition(" ")[2]
        if record := parse_record(await call("GET", keys.AWAITED_PREFIX + name), uid):
            yield KeyedMessage(uid, record)
