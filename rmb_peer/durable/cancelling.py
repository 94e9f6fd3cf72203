"""The sender's side of cancelling durable messages: by uid, by key, and because a later one replaces them.

A site that may have a message is told before the message ends here, so a crash cannot skip that.
"""

from collections.abc import Awaitable, Callable, Collection

from rmb_peer.durable.backlog import find_ids
from rmb_peer.durable.engine import Durable
from rmb_peer.durable.key_search import KeyedMessage, messages_with_key, repeats_of
from rmb_peer.durable.lanes import site_of
from rmb_peer.durable.local_messages import key_of
from rmb_peer.durable.queue import DurableQueue, placeholder
from rmb_peer.durable.wire import command_of
from rmb_peer.protocol.cancellation import CancelRequest, ReplacedRequest
from rmb_peer.protocol.pb.durable_pb2 import Message, Record
from rmb_peer.queues.codec.cancel_messages import CancelResult

Tell = Callable[[CancelRequest, int | str, int, str | None], Awaitable[None]]
"""Sends `rmb.cancel` to a site, for up to so many seconds. The last argument is the list that gets its result."""

_REPEAT = "it only repeated the key of an earlier message, which may still run: cancel that one"
_SHARED_KEY = "it was removed, but another message has its key and may still run: cancel that one too"


class Canceller:
    """Ends queued and delivered messages with error 499."""

    def __init__(self, durable: Durable, queue: DurableQueue, twin_of: Callable[[str], int | None], tell: Tell) -> None:
        """`twin_of` returns the twin for which the messages to a name or decimal id are meant, if that is known."""
        self._durable = durable
        self._queue = queue
        self._twin_of = twin_of
        self._tell = tell

    async def by_uid(self, uid: str, confirm: str | None) -> list[CancelResult]:
        """Cancel a message with its repeats so far, and return one result for each site where it has no outcome."""
        records = await self._queued(uid)
        records |= {self._resolved(copy.id.site): copy.record for copy in await self._durable.sent_copies(uid)}
        return [await self._with_repeats(site, record, confirm) for site, record in records.items()]

    async def by_key(self, site: int | str, key: str, confirm: str | None) -> CancelResult:
        """Cancel all messages for a site that have this key, and return the result of the first."""
        site = self._resolved(str(site))
        messages = await self._with_key(site, key.encode())
        if not messages:
            return CancelResult(None, site, "unknown")
        for later in reversed(messages[1:]):
            await self._cancel(site, later.record, None)
        return await self._cancel(site, messages[0].record, confirm)

    async def remove_originals(self, uid: str) -> None:
        """Keep the messages that the queued message `uid` replaces from running before it arrives.

        The receiver replaces a message by itself, so the order of this and the delivery does not matter.
        """
        for site, record in (await self._queued(uid)).items():
            messages = await self._with_key(site, record.message.key)
            at = next((index for index, one in enumerate(messages) if one.uid == uid), 0)
            for earlier in reversed(messages[:at]):
                if messages[at].replaces(earlier):
                    await self._cancel(site, earlier.record, None, is_replaced=True)

    async def _with_repeats(self, site: int | str, record: Record, confirm: str | None) -> CancelResult:
        uid = record.message.uid
        messages = await self._with_key(site, key_of(record.message))
        repeats = repeats_of(uid, messages)
        for repeat in reversed(repeats):  # first, or one could take the freed key
            await self._cancel(site, repeat.record, None)
        result = await self._cancel(site, record, confirm)
        ended = {uid, *(repeat.uid for repeat in repeats)}
        other = next((one.uid for one in messages if one.uid not in ended), None)
        if other is not None and result.outcome in ("removed", "unconfirmed"):
            return CancelResult(uid, site, "unconfirmed", f"{result.detail or _SHARED_KEY} ({other})")
        return result

    async def _cancel(
        self, site: int | str, record: Record, confirm: str | None, *, is_replaced: bool = False
    ) -> CancelResult:
        """Cancel one message at one site."""
        uid = record.message.uid
        aliases = await self._aliases(site)
        kind = ReplacedRequest if is_replaced else CancelRequest
        request = kind(uid, command_of(record.message) or None)
        was_sent = not record.duplicate and bool(await self._durable.sent_copies(uid, aliases))
        if was_sent:
            await self._tell(request, site, record.keep_s, confirm)
        withdrawn = await self._durable.withdraw(uid, aliases, is_replaced=is_replaced)
        if record.duplicate:
            return CancelResult(uid, site, "unconfirmed", _REPEAT)
        if not was_sent:
            if not any(copy.uncertain for copy in withdrawn):
                return CancelResult(uid, site, "removed" if withdrawn else "finished")
            await self._tell(request, site, record.keep_s, confirm)  # it has left just now
        return CancelResult(uid, site, "sent")

    async def _queued(self, uid: str) -> dict[int | str, Record]:
        """Return the record of a queued request for each of its sites. They differ only in their destination."""
        ids = await find_ids(self._queue.call, uid)
        if not ids:
            return {}
        (record,) = await self._queue.records(ids[:1])
        record = record or placeholder(ids[0])
        return {self._resolved(one.site): record for one in ids if record.message.kind == Message.REQUEST}

    async def _with_key(self, site: int | str, key: bytes) -> list[KeyedMessage]:
        return await messages_with_key(self._queue.call, await self._aliases(site), key) if key else []

    def _resolved(self, site: str) -> int | str:
        return self._twin_of(site) or site

    async def _aliases(self, site: int | str) -> Collection[str]:
        """Return the destinations under which a site's messages wait or are awaited."""
        waiting = map(site_of, await self._queue.destinations())
        return {str(site), *(name for name in waiting if self._resolved(name) == site)}
