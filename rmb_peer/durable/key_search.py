"""Finds a sender's messages by their idempotency key, and tells repeats from originals.

There is no index, which every waiting message would pay for.
One search reads a site's queues in short steps, for many keys.
"""

from collections.abc import AsyncIterator, Collection, Sequence
from itertools import takewhile
from typing import NamedTuple

from rmb_peer.durable import keys
from rmb_peer.durable.backlog import Call
from rmb_peer.durable.base import MessageId
from rmb_peer.durable.local_messages import key_of
from rmb_peer.durable.queue import lua_source, parse_any_record, parse_record
from rmb_peer.durable.wire import command_of, content_digest, key_digest
from rmb_peer.protocol.cancellation import CANCELLED
from rmb_peer.protocol.pb.durable_pb2 import Message, Record

Candidates = dict[int, bytes]
"""The ids of the queued messages that may have a key, by their order."""

UNKNOWN_OUTCOME = "unknown"
"""The `reference` of a key's outcome that the sender has made up, because no report came."""

_PAGE = lua_source("key_search.lua")


class KeyedMessage(NamedTuple):
    """A message without an outcome. Its record has no payload; `stored_at` has the Redis keys that may have that."""

    uid: str
    record: Record
    stored_at: tuple[str, ...]

    @property
    def timing(self) -> tuple[int, int, str]:
        """The options that decide when it can run. The receiver does not compare them."""
        return self.record.message.not_before_s, self.record.keep_s, self.record.ordering_key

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


async def uid_that_ran(call: Call, site: int | str, key: bytes) -> str | None:
    """Return the uid of a key's last message, if its receiver has reported that a worker has had it."""
    outcome = parse_any_record(await call("GET", keys.SPARE_PREFIX + key_name(site, key)))
    if outcome is None or outcome.reference == UNKNOWN_OUTCOME:
        return None
    report = outcome.message
    return None if report.error_code == CANCELLED or report.untaken else report.uid


async def repeats_of(call: Call, uid: str, messages: Sequence[KeyedMessage]) -> list[KeyedMessage]:
    """Return those of one key's messages that are known to equal the message `uid`; none if that is a repeat."""
    while messages:
        first = messages[0]
        repeats = list(takewhile(lambda one: one.repeats(first), messages[1:]))  # noqa: B023 - used at once
        if first.uid == uid:
            alike = [one for one in repeats if one.timing == first.timing]
            content = await _content(call, first) if alike else None
            return [one for one in alike if await _has_content(call, one, content)]
        messages = messages[1 + len(repeats) :]
    return []


async def _has_content(call: Call, repeat: KeyedMessage, content: bytes | None) -> bool:
    if repeat.record.duplicate or repeat.record.version:  # the receiver or `repeats` has compared them
        return not repeat.record.payload_differs
    return content is not None and await _content(call, repeat) == content


async def _content(call: Call, one: KeyedMessage) -> bytes | None:
    """Return a hash of a message's command, time and payload; `None` if that is no longer stored."""
    values = await call("MGET", *one.stored_at)
    record = parse_record(next(filter(None, values), None), one.uid)
    return content_digest(record.message, command_of(record.message)) if record else None


async def messages_with_key(call: Call, sites: Collection[str], key: bytes) -> list[KeyedMessage]:
    """Return the messages with this key that have no outcome, oldest first. `sites` are one site's names and id."""
    candidates = await search_queues(call, sites, [key])
    return await read_messages(call, sites, key, candidates[key])


async def search_queues(call: Call, sites: Collection[str], wanted: Collection[bytes]) -> dict[bytes, Candidates]:
    """Return the candidates for each wanted key."""
    words = [word for key in wanted for word in (Message(key=key).SerializeToString()[1 : -len(key)], key)]
    found: dict[bytes, Candidates] = {key: {} for key in wanted}
    for site in sites:
        lanes = await call("SMEMBERS", keys.LANES_PREFIX + site)
        for queue in (site, *(lane.decode() for lane in lanes)):
            after = 0
            while page := await call("EVAL", _PAGE, 1, keys.QUEUE_PREFIX + queue, keys.MESSAGE_PREFIX, after, *words):
                after, *rows = page
                for key, name, order in rows:
                    found[key][int(order)] = name
    return found


async def read_messages(call: Call, sites: Collection[str], key: bytes, candidates: Candidates) -> list[KeyedMessage]:
    """Complete `messages_with_key` after `search_queues`. A message that is delivered meanwhile is still found."""
    queued = [one async for one in _queued(call, key, candidates)]
    delivered = [one for site in sites async for one in _delivered(call, site, key)]
    delivered.sort(key=lambda one: one.record.duplicate)
    uids = {one.uid for one in delivered}
    return delivered + [one for one in queued if one.uid not in uids]


async def _queued(call: Call, key: bytes, candidates: Candidates) -> AsyncIterator[KeyedMessage]:
    for _, name in sorted(candidates.items()):
        queued = MessageId.parse(name)
        stored_at = keys.MESSAGE_PREFIX + name.decode()
        copy_at = f"{keys.SPARE_PREFIX}{queued.site} {queued.uid}"  # if it is delivered meanwhile
        record = parse_record(await call("GET", stored_at), queued.uid)
        if record and key_of(record.message) == key:
            record.message.ClearField("payload")
            small = Record()
            small.CopyFrom(record)  # protobuf keeps a cleared field's memory
            yield KeyedMessage(queued.uid, small, (stored_at, copy_at))


async def _delivered(call: Call, site: str, key: bytes) -> AsyncIterator[KeyedMessage]:
    for member in await call("SMEMBERS", keys.REPEATS_PREFIX + key_name(site, key)):
        name = member.decode().removeprefix("first ")
        uid = name.partition(" ")[2]
        if record := parse_record(await call("GET", keys.AWAITED_PREFIX + name), uid):
            yield KeyedMessage(uid, record, (keys.SPARE_PREFIX + name,))
