"""Follows the streams of an author: asks for news, stores it here in order, remembers how far it is.

Two questions are under way, so that the author always has one to answer: a live message takes one crossing. Each answer
is checked and stored while the next one travels. Whatever fails, the position stays where everything is stored, and the
questions begin anew from there.
"""

import asyncio
import hashlib
import json
import logging
import os
import random
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace
from functools import partial

from rmb_peer.bridges.core.positions import Position, Step, recovered, step
from rmb_peer.bridges.core.questions import MESSAGES, Question, Reply
from rmb_peer.bridges.core.subjects import matches
from rmb_peer.bridges.nats.connection import NatsUnavailable
from rmb_peer.bridges.nats.cursor import StreamGone
from rmb_peer.bridges.nats.stream import streams_with
from rmb_peer.bridges.nats.target import NotStored, Place, Target
from rmb_peer.bridges.positions import Positions
from rmb_peer.bridges.signing_work import in_thread_unless_few
from rmb_peer.direct.core.peers import peer_name
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.errors import RmbError
from rmb_peer.runtime.logs import event, get_logger

UNDER_WAY = 2
"""Questions that the author has at a time."""

WAIT_S = 30.0
"""How long an author holds a question while there is nothing new."""

PATIENCE_S = 20.0
"""How much longer than that an answer may take, crossing and signing included."""

RETRY_S_FIRST, RETRY_S_MAX = 0.25, 30.0
"""Pauses after a failure."""

LOOK_FOR_STREAMS_EVERY_S = 60.0
"""How often the author is asked whether it publishes further streams with these subjects."""

Ask = Callable[[int, str, bytes, float], Awaitable[bytes]]
"""Asks a twin a command with a payload, within seconds; raises `RmbError` with the reason when there is no answer."""

_LOG = get_logger("bridge")


@dataclass(frozen=True)
class Subscription:
    """Subjects of another author that are wanted here.

    Attributes:
        author: its key.
        twins: who is asked: the author's own twin first, then others that have stored its records.
        subject: filter with NATS wildcards.
        readers: twins to which the records are handed on; nothing means everybody who reaches us.
        left_to_others: filters of other subscriptions to this author, which store what matches both.
    """

    author: bytes
    twins: tuple[int, ...]
    subject: str
    readers: frozenset[int] | None = frozenset()
    left_to_others: tuple[str, ...] = ()

    def position_name(self, stream: str) -> str:
        """Under which the position in a stream is kept. Other subjects have another one: they begin anew."""
        text = " ".join((stream, self.subject, *sorted(self.left_to_others)))  # none of them holds a blank
        return f"{self.author.hex()}:{hashlib.blake2s(text.encode(), digest_size=8).hexdigest()}"

    def takes(self, subject: str) -> bool:
        """Whether a message is stored by this subscription."""
        return matches(self.subject, subject) and not any(matches(one, subject) for one in self.left_to_others)


@dataclass
class _Place:
    """How far one stream is followed.

    Attributes:
        name: under which it is kept.
        position: of the author's stream.
        local: the last sequence that we wrote into each stream here.
        stored: sequences behind the position that are stored already.
    """

    name: str
    stream: str
    position: Position
    local: dict[str, int]
    stored: frozenset[int] = frozenset()

    def to_text(self) -> str:
        """As it is kept."""
        return json.dumps({"position": self.position.to_text(), "local": self.local})

    @classmethod
    def from_text(cls, name: str, stream: str, text: str | None) -> "_Place":
        """What `to_text` wrote, or the beginning."""
        if text is None:
            return cls(name, stream, Position(), {})
        kept = json.loads(text)
        return cls(name, stream, Position.from_text(kept["position"]), kept["local"])


class Follower:
    """Brings the messages of one subscription here.

    Attributes:
        counts: messages stored and answers refused, by reason.
        streams: the position in each stream of the author.
        pending: messages that wait at the author, for each stream.
        last_error: why nothing comes; empty while all is well.
        last_message_s: when the last message was stored, Unix seconds; 0 before the first.
        last_written_s: when that message had been written at its author.
    """

    def __init__(
        self,
        network: str,
        subscription: Subscription,
        ask: Ask,
        target: Target,
        positions: Positions,
        wall_clock: Callable[[], float],
    ) -> None:
        """Follow `subscription`, and store what it brings in `target`."""
        self._network = network
        self.subscription = subscription
        self._ask = ask
        self._target = target
        self._positions = positions
        self._wall_clock = wall_clock
        self.counts: Counter[str] = Counter()
        self.streams: dict[str, Position] = {}
        self.pending: dict[str, int] = {}
        self.last_error = "not asked yet"
        self.last_message_s = self.last_written_s = 0.0

    async def run(self) -> None:
        """Follow all streams of the author until cancelled."""
        following: dict[str, asyncio.Task[None]] = {}
        pauses = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
        why = self.last_error
        async with asyncio.TaskGroup() as tasks:
            while True:
                try:
                    names = await self._find_streams()
                except (RmbError, TimeoutError) as error:
                    why = str(error) or "no answer"
                    self._failed(why)
                    await asyncio.sleep(pauses.next_s())
                    continue
                if self.last_error == why:  # an author that names its streams will answer when there is something new
                    self.last_error = ""
                pauses.reset()
                for name in names:
                    if name not in following:
                        following[name] = tasks.create_task(self._follow(name))
                await asyncio.sleep(LOOK_FOR_STREAMS_EVERY_S)

    async def _find_streams(self) -> Sequence[str]:
        question = Question(self._network, self.subscription.author, (self.subscription.subject,))
        answer = await self._ask_any(question, PATIENCE_S)
        return answer.streams

    async def _ask_any(self, question: Question, timeout_s: float) -> Reply:
        """Ask the author, or the first of the others that answers."""
        *others, last = self.subscription.twins
        for twin in others:
            try:
                return Reply.from_bytes(await self._ask(twin, MESSAGES, question.to_bytes(), timeout_s))
            except (RmbError, TimeoutError) as error:
                self._failed(f"{peer_name(twin)}: {error or 'no answer'}")
        return Reply.from_bytes(await self._ask(last, MESSAGES, question.to_bytes(), timeout_s))

    # --- one stream ---------------------------------------------------------------------------------------------------

    async def _follow(self, stream: str) -> None:
        pauses = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
        while True:
            try:
                place = await self._place(stream)
                async with aclosing(self._answers(stream, place.position)) as answers:
                    async for question, reply in answers:
                        records = [record for record, _ in reply.records]
                        answer, signatures = await in_thread_unless_few(partial(reply.verified, question), records)
                        made = step(place.position, answer)
                        if made is None:
                            break  # an answer was lost on the way, or is about an older stream
                        await self._take_in(place, made, signatures)
                        self.pending[stream] = answer.pending
                        self.last_error = ""
                        pauses.reset()
            except (RmbError, NotStored, NatsUnavailable, StreamGone, TimeoutError) as error:
                self._failed(str(error) or "no answer")
            await asyncio.sleep(pauses.next_s())

    async def _take_in(self, place: "_Place", made: Step, signatures: Mapping[int, bytes]) -> None:
        """Store the records of an answer and move the position."""
        if made.missed:
            self.counts["expired before they were read"] += made.missed
        if made.start != place.position:  # the author's stream was made again
            place.position, place.stored = made.start, frozenset()
        wanted = [
            (record, signatures[record.sequence])
            for record in made.records
            if record.sequence not in place.stored and self.subscription.takes(record.subject)
        ]
        try:
            async with aclosing(self._target.store(wanted)) as stored:
                async for confirmed in stored:
                    place.position = place.position.stored(confirmed[-1][0])
                    place.local.update(at for _, at in confirmed)
                    self.counts["stored"] += len(confirmed)
                    self.last_message_s = self._wall_clock()
                    self.last_written_s = confirmed[-1][0].timestamp_ns / 1e9
            place.position = made.end
        finally:
            self.streams[place.stream] = place.position
            await self._positions.save(place.name, place.to_text())

    async def _answers(self, stream: str, position: Position) -> AsyncGenerator[tuple[Question, Reply], None]:
        """Questions of one flow, some of them under way at once, and their answers in order."""
        first = Question(
            self._network,
            self.subscription.author,
            (self.subscription.subject,),
            stream,
            position.incarnation_ns,
            position.sequence,
            wait_s=WAIT_S,
            flow=os.urandom(8),
        )

        def ask(question: Question) -> tuple[Question, "asyncio.Task[Reply]"]:
            return question, asyncio.create_task(self._ask_any(question, WAIT_S + PATIENCE_S))

        under_way = [ask(first) for _ in range(UNDER_WAY)]
        try:
            while True:
                question, answering = under_way.pop(0)
                reply = await answering
                after = replace(question, incarnation_ns=reply.incarnation_ns, after=reply.through)
                under_way.append(ask(after))
                yield question, reply
        finally:
            for _, answering in under_way:
                answering.cancel()
            await asyncio.gather(*(answering for _, answering in under_way), return_exceptions=True)

    async def _place(self, stream: str) -> "_Place":
        """Where to go on: what was kept, moved on by what the target has got since."""
        name = self.subscription.position_name(stream)
        kept = await self._positions.load(name)
        place = _Place.from_text(name, stream, kept)
        found = []
        for local in await streams_with(self._target.connection, (self.subscription.subject,)):
            since = Place(local, place.local.get(local, 0))
            async with aclosing(self._target.stored_since(since, self.subscription.author, stream)) as records:
                found += [(record.incarnation_ns, record.sequence) async for record in records]
        place.position, place.stored = recovered(place.position, found, is_kept=kept is not None)
        self.streams[stream] = place.position
        return place

    def _failed(self, why: str) -> None:
        self.counts["failed"] += 1
        if why != self.last_error:
            event(
                _LOG, logging.WARNING, "nothing comes from an author", author=self.subscription.author.hex(), reason=why
            )
        self.last_error = why
