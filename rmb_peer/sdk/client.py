"""A client on Redis: asks twins through the gateway there, any number of questions at once.

    async with Client() as client:
        answer = await client.call(7, "calc.add", [1, 2])
        print(answer.json())

All answers come to one list of this client, which nobody else uses; one task pops them. Late answers are thrown
away, so that nothing is left behind. Works beside any gateway that speaks the Redis API (spec rmb 5.2, 5.4).
"""

import asyncio
import contextlib
import logging
import math
import time
import uuid
from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence

from redis.exceptions import NoPermissionError

from rmb_peer.queues import keys
from rmb_peer.queues.program_side import UnreadableAnswer, read_answer, request_json
from rmb_peer.queues.redis_url import default_redis
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.sdk import forks
from rmb_peer.sdk.calls import TIMEOUT_S_DEFAULT, Call, Outcome
from rmb_peer.sdk.errors import StoreUnavailable
from rmb_peer.sdk.order import Order
from rmb_peer.sdk.pending_calls import Asker, Caller, PendingCall
from rmb_peer.sdk.topics import Topic
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import ANSWER_S_MAX, LARGE_BYTES, Packed, pack
from rmb_peer.store.errors import reason_of
from rmb_peer.store.library import AWAY, open_redis
from rmb_peer.store.url import public_url

REPLY_LIST_PREFIX = "rmb-call."
"""Our own lists: not under `msgbus.`, where a remote command could name them, nor under the gateway's `rmb:`."""

POP_S_MAX = 20
"""Longest single wait for an answer, whole seconds. It bounds how long a connection that died stays unnoticed."""

PUSH_S_MIN = 1.0
"""Time for Redis to take a request, also of callers that wait for less. Estimate."""

TAKE_BACK_S_MAX = 5.0
"""Longest wait for Redis to forget requests that nobody waits for. They expire by themselves. Estimate."""

_RECONNECT_S = 0.2
_LATE_S = 10  # beyond our wait: the request lives a second longer, and the gateway tells of silence some seconds later
_LOG = get_logger("client")


class Client(Caller):
    """Asks twins. Use it as an async context manager, or `close` it.

    It may be used in several event loops, threads and forked processes: in each it has its own connections.
    """

    def __init__(self, redis_url: str | None = None) -> None:
        """Connect when it is first needed.

        Args:
            redis_url: the gateway's Redis; by default the variable RMB_REDIS, else redis://localhost:6379.

        Raises:
            ValueError: it is no Redis URL.
        """
        self._url = redis_url or default_redis()
        self._address = StoreAddress.of(open_redis(self._url))
        self._askers: dict[asyncio.AbstractEventLoop, _LoopClient] = {}
        forks.watch(self)

    async def outcomes(
        self, calls: Sequence[Call], *, timeout_s: float = TIMEOUT_S_DEFAULT
    ) -> AsyncGenerator[Outcome, None]:
        if any(call.session is not None for call in calls):
            raise ValueError("a session cannot be addressed through a gateway (spec rmb 5.2): use a direct client")
        async with contextlib.aclosing(self._asker().outcomes(calls, timeout_s=timeout_s)) as outcomes:
            async for outcome in outcomes:
                yield outcome

    def topic(
        self, name: str, *, last: int = 0, authors: Iterable[int] = (), via: Iterable[int] = (), durable: bool = False
    ) -> Topic:
        """A topic: `async with client.topic("news") as topic`, then `topic.say(...)` and `async for message in topic`.

        Args:
            name: of the topic.
            last: so many earlier messages first, up to 256, as far as others still keep them.
            authors: only messages of these twins; by default of all.
            via: twins that take part, where the gateway cannot find any by itself.
            durable: also get all that was said while the gateway did not run, as far as others still keep it.

        Raises:
            ValueError: one of these cannot be used.
        """
        return Topic(self._url, self._address, name, last=last, authors=authors, via=via, durable=durable)

    def order(self, group: str) -> Order:
        """An ordered list: `async with client.order("bookings") as order`, then `order.send(...)` or iterate over it.

        Raises:
            ValueError: no group can have this name.
        """
        return Order(self._url, self._address, group)

    async def close(self) -> None:
        """Stop waiting in this event loop, and leave nothing behind. Closing twice is harmless."""
        asker = self._asker()
        del self._askers[asyncio.get_running_loop()]
        await asker.close()

    def forked(self) -> object:
        """Begin anew in a child process; returns what belongs to the parent."""
        of_parent, self._askers = self._askers, {}
        return of_parent

    def _asker(self) -> "_LoopClient":
        loop = asyncio.get_running_loop()
        asker = self._askers.get(loop)
        if asker is None:
            for other in list(self._askers):
                if other.is_closed():
                    self._askers.pop(other, None)
            asker = self._askers[loop] = _LoopClient(self._url, self._address)
        return asker


class _LoopClient(Asker):
    """The client in one event loop, with a list of its own.

    Its reader cleans up when it is cancelled: by `close`, or by `asyncio.run` at the end of the event loop.
    """

    def __init__(self, url: str, address: StoreAddress) -> None:
        super().__init__()
        self._url = url
        self._redis = StoreClient(address)
        self._answers = StoreClient(address, answer_s_max=POP_S_MAX + ANSWER_S_MAX)
        self._list = REPLY_LIST_PREFIX + uuid.uuid4().hex
        self._reader: asyncio.Task[None] | None = None
        self._somebody_waits = asyncio.Event()
        self._late_until_s = -math.inf

    async def close(self) -> None:
        if self._reader is not None:
            self._reader.cancel()
            await asyncio.gather(self._reader, return_exceptions=True)

    async def _ask(self, asked: Mapping[str, PendingCall]) -> None:
        entries = [self._entry(reference, question) for reference, question in asked.items()]
        self._somebody_waits.set()
        if self._reader is None:
            self._reader = asyncio.create_task(self._read())
        waits_s = max(question.timeout_s for question in asked.values())
        try:
            async with asyncio.timeout(min(ANSWER_S_MAX, max(waits_s, PUSH_S_MIN))):
                large = len(max(entries, key=len)) >= LARGE_BYTES
                await self._redis.call(("LPUSH", keys.LOCAL_REQUESTS, *entries), large)
        except AWAY as error:
            raise StoreUnavailable(public_url(self._url), reason_of(error)) from None

    async def _take_back(self, unanswered: Mapping[str, PendingCall]) -> frozenset[str]:
        not_taken = frozenset[str]()
        with contextlib.suppress(*AWAY):  # a store that is away has been or will be noticed
            async with asyncio.timeout(TAKE_BACK_S_MAX):
                removals = [self._removal(name, question) for name, question in unanswered.items()]
                removed = await self._redis.answers_of(removals)
            not_taken = frozenset(name for name, count in zip(unanswered, removed, strict=True) if count == 1)
        self._expect_late(question for name, question in unanswered.items() if name not in not_taken)
        if self._reader is not None and self._reader.done():  # closed while somebody waited
            await self._redis.close()
        return not_taken

    def _removal(self, reference: str, question: PendingCall) -> Packed:
        entry = self._entry(reference, question)
        return pack(("LREM", keys.LOCAL_REQUESTS, -1, entry), len(entry) >= LARGE_BYTES)

    def _entry(self, reference: str, question: PendingCall) -> bytes:
        call = question.awaited.call
        return request_json(
            reference=reference,
            command=call.command,
            expiration_s=int(question.timeout_s) + 1,  # whole seconds, and not less than we wait
            payload=call.payload.data,
            tags=call.tag,
            sign=call.sign,
            destinations=list(call.twins),
            reply_list=self._list,
            schema=call.payload.schema,
            traceparent=question.span.traceparent,
        )

    async def _read(self) -> None:
        """Pop answers until cancelled. A store that comes back in time is waited for: requests are on their way."""
        try:
            while True:
                if not self._questions and time.monotonic() > self._late_until_s:
                    self._somebody_waits.clear()
                await self._somebody_waits.wait()
                try:
                    popped = await self._answers.call(("BRPOP", self._list, POP_S_MAX))
                except NoPermissionError as error:  # waiting would not help
                    reason = f"{reason_of(error)}: this user needs the keys {REPLY_LIST_PREFIX}*, where answers come"
                    for question in self._questions.values():
                        question.arrived.put_nowait(StoreUnavailable(public_url(self._url), reason))
                    self._somebody_waits.clear()
                except AWAY as error:
                    event(_LOG, logging.DEBUG, "cannot use redis, trying again", reason=str(error))
                    await asyncio.sleep(_RECONNECT_S)
                else:
                    if popped is not None:
                        self._came(popped[1])
        finally:
            await self._answers.close()
            await self._remove_list()
            await self._redis.close()

    async def _remove_list(self) -> None:
        """Leave nothing behind.

        An answer that comes later would make the list anew, for nobody. So while requests live whose answer has not
        come, its name is held by something that is no list: the gateway then treats the answer as undeliverable.
        """
        self._expect_late(self._questions.values())
        left_s = self._late_until_s - time.monotonic()
        with contextlib.suppress(*AWAY):
            if left_s > 0:
                await self._redis.call(("SET", self._list, keys.CALLER_GONE, "EX", math.ceil(left_s)))
            else:
                await self._redis.call(("DEL", self._list))

    def _expect_late(self, unanswered: Iterable[PendingCall]) -> None:
        ends_s = [question.began_s + question.timeout_s + _LATE_S for question in unanswered]
        self._late_until_s = max(self._late_until_s, *ends_s, -math.inf)

    def _came(self, raw: bytes) -> None:
        try:
            entry = read_answer(raw)
        except UnreadableAnswer as error:
            reference = error.reference
            if reference is None and len(self._questions) == 1:
                (reference,) = self._questions
            question = self._questions.get(reference or "")
            if question is None:
                event(_LOG, logging.WARNING, "an answer that is none was thrown away", reason=str(error))
            else:
                question.arrived.put_nowait(question.awaited.unreadable(str(error)))
            return
        question = self._questions.get(entry.reference or "")
        if question is None:
            event(_LOG, logging.DEBUG, "an answer that nobody waits for was thrown away", source=entry.source)
        else:
            question.heard(entry.source, entry.payload, entry.schema, entry.error, traceparent=entry.traceparent)
