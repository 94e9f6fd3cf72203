"""Ordered lists (total order broadcast): every gateway of a group receives the same messages in the same order.

async with Client(wait_for_gateway=True) as client, client.order("bookings") as order:
    number = await order.send({"seat": "12A"})
    async for message in order:
        print(message.number, message.twin, message.json())
"""

import asyncio
import contextlib
import uuid
from collections import OrderedDict
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any, Self

import orjson
from redis.exceptions import RedisError

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues import keys
from rmb_peer.queues.codec.ordered_messages import OrderedEntry, OrderedRequest, check_group, read_entry, write_request
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.runtime.concurrency.tasks import end_tasks, finish
from rmb_peer.sdk.errors import NOT_FOUND, BadAnswer, GatewayError, NoAnswer, NotTaken, OrderGap, StoreUnavailable
from rmb_peer.sdk.gateway_wait import store_client, time_left_s, wait_for_start
from rmb_peer.sdk.list_consumer import ListConsumer
from rmb_peer.sdk.payloads import decode_json, encode
from rmb_peer.store.address import Command, StoreAddress
from rmb_peer.store.client import StoreClient, close_with
from rmb_peer.store.connection import ANSWER_S_MAX, LARGE_BYTES
from rmb_peer.store.errors import reason_of
from rmb_peer.store.url import public_url

TIMEOUT_S = 30.0
OPEN_MAX = 2048
"""Maximum number of `Order.send` calls that may wait at the same time for the px cluster to commit their message.

The gateway confirms each commit on a Redis reply list, which must be able to hold that many entries.
"""

_WAIT_S = 5.0


@dataclass(frozen=True, slots=True)
class OrderedMessage:
    """A message from an ordered list, with its sequence number.

    Attributes:
        number: the sequence number, the same on every gateway. Numbers increase, but have gaps because all ordered
            lists of a cluster share one numbering.
        twin: the sender's twin id, as claimed by `member`; it is not signed.
        payload: the message bytes.
        schema: the payload's content type, if the sender set one.
        reference: the id (`ref`) that the sender gave the message.
        agreed_at_s: the commit time in Unix seconds, by the leader's clock.
        member: the px member that submitted it, authenticated by its certificate; `None` if unknown.
    """

    number: int
    twin: int
    payload: bytes
    schema: str | None
    reference: str | None
    agreed_at_s: int
    member: str | None = None

    def json(self) -> Any:
        """Decode the payload as JSON. Raise `ValueError` if it is invalid."""
        return decode_json(self.payload)

    def text(self) -> str:
        """Decode the payload as UTF-8. Raise `UnicodeDecodeError` if it is invalid."""
        return self.payload.decode()


class Order:
    """Client for one ordered list, which delivers the same messages in the same order at every site.

    Use it as an async context manager; `send` to it or iterate over it.

    Attributes:
        group: the name of the ordered list.
    """

    def __init__(self, url: str, address: StoreAddress, group: str, *, wait_for_gateway: bool = False) -> None:
        try:
            self.group = check_group(group)
        except BadRequest as error:
            raise ValueError(str(error)) from None
        self._url = url
        self._list = keys.ORDER_PREFIX + group
        self._reply_to = f"rmb-call.order.{uuid.uuid4().hex}"
        self._redis = store_client(address, wait_for_gateway)
        self._reads = StoreClient(address, answer_s_max=_WAIT_S + ANSWER_S_MAX)
        self._receipts = StoreClient(address, answer_s_max=_WAIT_S + ANSWER_S_MAX)
        close_with(self, (self._redis, self._reads, self._receipts))
        self._send_slots = asyncio.Semaphore(OPEN_MAX)
        self._unsent: list[bytes] = []
        self._pushing: asyncio.Task[None] | None = None
        self._push_lock = asyncio.Lock()
        self._open: dict[str | None, asyncio.Future[OrderedEntry]] = {}
        self._collecting: asyncio.Task[None] | None = None
        advice = "stop one, and use `rmb-peer order listen --peek` to look at the list"
        self._consumer = ListConsumer(self._reads, self._list, _WAIT_S, advice)
        self._recent: OrderedDict[int, int] = OrderedDict()  # hashes of recently yielded entries, by number

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, failure: type[BaseException] | None, *_: object) -> None:
        """Acknowledge the last yielded message by removing it from the Redis list, then close the connections.

        If the block raised an exception, the message stays in the list and is delivered again.
        """
        try:
            if failure is None:
                for command in self._consumer.acknowledgements():
                    await self._call(command)
        finally:
            await finish(self.close(), _WAIT_S)

    async def close(self) -> None:
        """Close the connections. Needed only when `send` is used without `async with`."""
        if self._collecting is not None:
            await end_tasks([self._collecting])
            with contextlib.suppress(StoreUnavailable):
                await self._call(("DEL", self._reply_to))
        for client in (self._redis, self._reads, self._receipts):
            await client.close()

    async def send(self, value: object, *, timeout_s: float = TIMEOUT_S) -> int:
        """Append a message to the ordered list and wait for its commit. Concurrent calls keep their start order.

        Args:
            value: a `Payload`, bytes, or a JSON-serialisable value.
            timeout_s: how long to wait for the commit.

        Returns:
            the sequence number; 0 if the message is committed but the cluster no longer knows its number.

        Raises:
            ValueError: the value cannot be encoded.
            NotTaken: no gateway dequeued the message in time. It was withdrawn and is safe to resend.
            NoAnswer: the gateway has the message and will commit it when it can, unless Redis has lost it. Look for it
                in the list before resending.
            GatewayError: the gateway rejected the message, for example because it is too large.
            StoreUnavailable: Redis is unavailable.
        """
        payload = encode(value)
        reference = uuid.uuid4().hex
        raw = write_request(OrderedRequest(reference, self.group, payload.data, payload.schema, self._reply_to))
        waited_s = await wait_for_start(self._redis, self._url, timeout_s)
        async with self._send_slots:
            receipt = self._open[reference] = asyncio.get_running_loop().create_future()
            try:
                await self._push(raw)
                if self._collecting is None or self._collecting.done():
                    self._collecting = asyncio.create_task(self._collect())
                async with asyncio.timeout(time_left_s(timeout_s, waited_s)):
                    entry = await receipt
            except TimeoutError:
                if await self._call(("LREM", keys.ORDERED, -1, raw)):
                    raise NotTaken(
                        "message not dequeued: no gateway is running, or its px cluster cannot commit"
                    ) from None
                raise NoAnswer(
                    "not committed yet; the gateway has the message and will submit it when it can"
                ) from None
            finally:
                del self._open[reference]
        if entry.error is not None:
            raise GatewayError(entry.error[1], code=entry.error[0])
        return entry.number or 0

    async def __aiter__(self) -> AsyncIterator[OrderedMessage]:
        """Yield the messages in this gateway's list, retrying through Redis outages. Use one reader at a time.

        Delivery is at-least-once. A message stays in Redis until the next one is requested. After a crash, the last
        message is therefore delivered again. Entries that this object has already yielded are skipped if a Redis
        rollback restores them.

        Raises:
            OrderGap: messages are missing, or the numbers went backwards. Iterate again to continue.
            BadAnswer: an entry was not written by a gateway. Iterate again to drop it.
            GatewayError: the gateway does not receive this group.
            StoreUnavailable: Redis is unavailable at the start.
        """
        await self._check_group_received()
        while True:
            if (raw := await self._consumer.read()) is None:
                continue
            message = self._message(raw)
            if not isinstance(message, OrderedMessage):
                if isinstance(message, OrderGap) and not message.missed:
                    self._recent.clear()
                raise message
            if self._is_new(message.number, hash(raw)):
                yield message

    async def peek(self, count: int = keys.LIST_ENTRIES_MAX) -> list[OrderedMessage | OrderGap | BadAnswer]:
        """Return up to `count` unread entries, oldest first, without removing them. Safe beside the list's reader.

        An entry that is not a message is returned as its error. `GatewayError` and `StoreUnavailable` are raised as in
        the iteration.
        """
        await self._check_group_received()
        entries = await self._call(("LRANGE", self._list, -count, -1)) if count > 0 else []
        return [self._message(raw) for raw in reversed(entries)]

    def _is_new(self, number: int, digest: int) -> bool:
        recent = self._recent
        if recent.get(number) == digest:
            return False
        if number <= (last := next(reversed(recent), -1)):
            self._consumer.unacked = None  # it stays in the list, for the next iteration
            recent.clear()
            raise OrderGap(f"number {number} follows {last}: Redis or the px cluster was rolled back", range(0))
        recent[number] = digest
        if len(recent) > keys.LIST_ENTRIES_MAX:
            recent.popitem(last=False)
        return True

    def _message(self, raw: bytes) -> OrderedMessage | OrderGap | BadAnswer:
        try:
            entry = read_entry(raw)
            twin = int(entry.source or 0)
        except (BadRequest, ValueError) as error:
            return BadAnswer(f"{self._list} contains an entry that no gateway wrote: {error}")
        if entry.error is not None:
            return OrderGap(entry.error[1], range(entry.missed[0], entry.missed[1] + 1) if entry.missed else range(0))
        number = entry.number or 0
        payload = entry.data or b""
        return OrderedMessage(number, twin, payload, entry.schema, entry.reference, entry.now_s, entry.member)

    async def _check_group_received(self) -> None:
        """Raise `GatewayError` if the running gateway is not configured to fill this ordered list (`--order-groups`).

        A reader would otherwise wait forever.
        """
        await wait_for_start(self._redis, self._url, TIMEOUT_S)
        live = orjson.loads(await self._call(("GET", keys.STATUS_LIVE)) or b"{}")
        filled = [group["name"] for group in (live.get("order") or {}).get("groups", ())]
        if live.get("state") == "running" and self.group not in filled and not await self._call(("EXISTS", self._list)):
            flags = f"--order CONFIG.json --order-groups {','.join([*filled, self.group])}"
            raise GatewayError(f"the gateway does not fill this list: start it with {flags}", code=NOT_FOUND)

    async def _push(self, raw: bytes) -> None:
        """Push a message to the gateway's input list in Redis. Concurrent calls share one LPUSH."""
        self._unsent.append(raw)
        self._pushing = self._pushing or asyncio.create_task(self._push_unsent())
        await asyncio.shield(self._pushing)

    async def _push_unsent(self) -> None:
        async with self._push_lock:
            values, self._unsent, self._pushing = self._unsent, [], None
            await self._call(("LPUSH", keys.ORDERED, *values), any(len(value) >= LARGE_BYTES for value in values))

    async def _collect(self) -> None:
        """Read the gateway's commit confirmations from the reply list, and complete the waiting `send` calls.

        Confirmations are removed from the list only afterwards, so that a lost Redis connection loses none.
        """
        store = RetryingStore(self._receipts)
        name = self._reply_to
        wait: list[Command] = [("BLMOVE", name, name, "RIGHT", "RIGHT", _WAIT_S), ("LRANGE", name, 0, -1)]
        while self._open:
            _, receipts = await store.call_many(wait)
            for entry in map(read_entry, reversed(receipts)):
                waiting = self._open.get(entry.reference)
                if waiting is not None and not waiting.done():
                    waiting.set_result(entry)
            if receipts:  # by value, so that a repeated or late command removes no other
                await store.call_many([("LREM", name, -1, raw) for raw in reversed(receipts)])

    async def _call(self, command: Command, large: bool = False) -> Any:
        try:
            return await self._redis.call(command, large)
        except (RedisError, TimeoutError) as error:
            raise StoreUnavailable(public_url(self._url), reason_of(error)) from None
