"""Topics: say something to everybody who listens, and listen, through the gateway on this Redis.

    async with Client() as client, client.topic("news") as topic:
        await topic.say("hello")
        async for message in topic:
            print(message.twin, message.text())

The subscription has a list of its own and is renewed while the block runs; if this program dies it ends by itself.
"""

import asyncio
import contextlib
import uuid
from collections import deque
from collections.abc import AsyncIterator, Iterable
from dataclasses import dataclass
from itertools import islice
from typing import Any, Self

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues import keys
from rmb_peer.queues.topic_messages import (
    NewPublication,
    Subscription,
    TopicEntry,
    read_message,
    read_subscription,
    write_publication,
    write_subscription,
)
from rmb_peer.runtime.tasks import end_tasks
from rmb_peer.sdk.errors import GatewayError, NotTaken, StoreUnavailable
from rmb_peer.sdk.payloads import decode_json, encode
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import ANSWER_S_MAX, LARGE_BYTES
from rmb_peer.store.errors import reason_of
from rmb_peer.store.library import AWAY
from rmb_peer.store.url import public_url

LIST_PREFIX = "rmb-call.topic."
"""Where the lists of other clients of this SDK are, too."""

LIVES_S, RENEW_S = 60, 20
"""How long a subscription outlives its program, and how often it is renewed."""

BEGIN_S = 20.0
"""Longest wait for a gateway that takes what we push."""

POP_S_MAX = 20
POP_COUNT = 100
SAY_COUNT = 256
_RECONNECT_S = 0.2


@dataclass(frozen=True, slots=True)
class TopicMessage:
    """What somebody said in a topic.

    Attributes:
        twin: who; the signature was checked.
        number: counts this twin's messages to the topic from 1, without gaps.
        payload: the bytes.
        schema: their content type, when the author said.
        sent_at_s: Unix time by the author's clock.
        missed: numbers of the same twin before this one that did not come, because they were read too slowly, or
            nobody had them any more.
    """

    twin: int
    number: int
    payload: bytes
    schema: str | None
    sent_at_s: int
    missed: range = range(0)

    def json(self) -> Any:
        """The payload as a JSON value; an empty one is `None`.

        Raises:
            ValueError: it is no JSON.
        """
        return decode_json(self.payload)

    def text(self) -> str:
        """The payload as text.

        Raises:
            UnicodeDecodeError: it is no UTF-8.
        """
        return self.payload.decode()


class Topic:
    """One topic. Use it as an async context manager, and iterate over it: messages come until you stop.

    To `say` something needs no subscription: then `close` it in the end.

    Attributes:
        name: of the topic.
        twin: ours, once the subscription has begun.
    """

    def __init__(
        self,
        url: str,
        address: StoreAddress,
        name: str,
        *,
        last: int = 0,
        authors: Iterable[int] = (),
        via: Iterable[int] = (),
        durable: bool = False,
    ) -> None:
        """See `Client.topic`."""
        self.name = name
        self.twin = 0
        self._url = url
        self._via = tuple(via)
        self._list = LIST_PREFIX + uuid.uuid4().hex
        self._wants = Subscription(
            None,
            name,
            self._list,
            last=last,
            authors=frozenset(authors),
            durable=durable,
            lives_s=LIVES_S,
            via=self._via,
        )
        try:
            read_subscription(write_subscription(self._wants))
        except BadRequest as error:
            raise ValueError(str(error)) from None
        self._redis = StoreClient(address)
        self._pops = StoreClient(address, answer_s_max=POP_S_MAX + ANSWER_S_MAX)
        self._answers = StoreClient(address, answer_s_max=BEGIN_S + ANSWER_S_MAX)
        self._waiting: deque[TopicEntry] = deque()
        self._missed: dict[str, int] = {}
        self._renewing: asyncio.Task[None] | None = None
        self._saying = asyncio.Lock()

    async def __aenter__(self) -> Self:
        """Subscribe, and wait until the subscription has begun.

        Raises:
            NotTaken: no gateway runs on this Redis, or one that knows no topics.
            GatewayError: it refuses; the text says why.
            StoreUnavailable: Redis cannot be used.
        """
        try:
            await self._push(keys.SUBSCRIPTIONS, write_subscription(self._wants._replace(reference=self._list)))
            while (came := (await self._answers_in(self._list, 1))[0]).reference != self._list:
                self._waiting.append(came)  # in a busy topic messages overtake the answer
            self.twin = int(_accepted(came).source)
        except BaseException:
            await self._end()
            raise
        self._renewing = asyncio.create_task(self._renew())
        return self

    async def __aexit__(self, *_: object) -> None:
        """End the subscription, and leave nothing behind."""
        if self._renewing is not None:
            await end_tasks([self._renewing])
        await self._end()

    async def say(self, value: object) -> int:
        """Say something to everybody who listens, this topic object included.

        Args:
            value: a `Payload`, bytes, or anything that JSON can hold.

        Returns:
            its number.

        Raises:
            ValueError: it is something else.
            NotTaken: no gateway took it.
            GatewayError: it refuses, for example because this is too large.
            StoreUnavailable: Redis cannot be used.
        """
        return (await self.say_all([value]))[0]

    async def say_all(self, values: Iterable[object]) -> list[int]:
        """Say several things in their order, many times as fast as one by one; otherwise as `say`.

        When one is refused, those before it are said, and some behind it may be.
        """
        reply_to, unsaid, numbers = f"{self._list}.said", map(encode, values), list[int]()
        async with self._saying:
            while some := [
                NewPublication(uuid.uuid4().hex, self.name, payload.data, payload.schema, reply_to, self._via)
                for payload in islice(unsaid, SAY_COUNT)
            ]:
                await self._push(keys.PUBLICATIONS, *map(write_publication, some))
                awaited = {new.reference for new in some}
                while awaited:
                    for answer in await self._answers_in(reply_to, len(awaited)):
                        if answer.reference in awaited:  # not one that an earlier call was too impatient for
                            awaited.remove(answer.reference)
                            numbers.append(_accepted(answer).number)
        return numbers

    async def __aiter__(self) -> AsyncIterator[TopicMessage]:
        """Messages as they come. A store that is away is waited for."""
        while True:
            while self._waiting:
                message = self._message(self._waiting.popleft())
                if message is not None:
                    yield message
            try:
                popped = await self._pops.call(("BRPOP", self._list, POP_S_MAX))
                if popped is not None:
                    self._waiting.append(read_message(popped[1]))
                    self._waiting += map(read_message, await self._pops.call(("RPOP", self._list, POP_COUNT)) or ())
            except AWAY:
                await asyncio.sleep(_RECONNECT_S)

    def _message(self, came: TopicEntry) -> TopicMessage | None:
        """What is shown; an entry without data only names what is missed, which the next one of its author tells."""
        if came.error is not None or not came.number:
            return None
        first = self._missed.pop(came.source, came.missed[0] if came.missed else came.number)
        if came.data is None:
            self._missed[came.source] = first
            return None
        missed = range(first, came.number)
        return TopicMessage(int(came.source), came.number, came.data, came.schema, came.now_s, missed)

    async def _push(self, list_name: str, *values: bytes) -> None:
        try:
            async with asyncio.timeout(ANSWER_S_MAX):
                await self._redis.call(("LPUSH", list_name, *values), sum(map(len, values)) >= LARGE_BYTES)
        except AWAY as error:
            raise StoreUnavailable(public_url(self._url), reason_of(error)) from None

    async def _answers_in(self, list_name: str, most: int) -> list[TopicEntry]:
        """What the gateway says to things that we pushed: one answer at least."""
        try:
            popped = await self._answers.call(("BRPOP", list_name, BEGIN_S))
            more = popped and most > 1 and await self._answers.call(("RPOP", list_name, most - 1))
        except AWAY as error:
            raise StoreUnavailable(public_url(self._url), reason_of(error)) from None
        if popped is None:
            raise NotTaken("no gateway that knows topics runs on this Redis")
        return [read_message(raw) for raw in (popped[1], *(more or ()))]

    async def _renew(self) -> None:
        while True:
            await asyncio.sleep(RENEW_S)
            with contextlib.suppress(StoreUnavailable):
                await self._push(keys.SUBSCRIPTIONS, write_subscription(self._wants._replace(last=0)))

    async def _end(self) -> None:
        with contextlib.suppress(*AWAY, StoreUnavailable):
            await self._push(keys.SUBSCRIPTIONS, write_subscription(self._wants._replace(lives_s=0)))
            await self._redis.call(("DEL", self._list))
        await self.close()

    async def close(self) -> None:
        """Release the connections, for those who only `say` something, without `async with`."""
        for client in (self._pops, self._answers, self._redis):
            await client.close()


def _accepted(answer: TopicEntry) -> TopicEntry:
    if answer.error is not None:
        code, text = answer.error
        raise GatewayError(text, code=code)
    return answer
