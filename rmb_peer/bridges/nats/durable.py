"""A durable NATS consumer that keeps messages in a work queue or interest stream until subscribers have stored them.

The consumer receives only the headers, and delays its acknowledgements. Subscribers get the messages from a separate
reader (`PeekingCursor`) that can read from any position, so a lost response or a restart needs no redelivery.

A message that a reader has passed over, as with `start = "new"`, is never acknowledged. A work queue's consumer cannot
begin after it, so the consumer's `max_ack_pending` grows by one for each.
"""

import asyncio
import logging
import math
import random
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any

from nats.protocol.command import pub_cmd

from rmb_peer.bridges.core.confirmations import Confirmation, Confirmations
from rmb_peer.bridges.core.requests import NUMBER_MAX, MessagesRequest
from rmb_peer.bridges.core.subjects import matches
from rmb_peer.bridges.messages.deliveries import Deliveries
from rmb_peer.bridges.nats.connection import (
    RETRY_S_FIRST,
    RETRY_S_MAX,
    JetStreamRefused,
    NatsConnection,
    NatsUnavailable,
)
from rmb_peer.bridges.nats.consumers import rivals_for, taken_text
from rmb_peer.bridges.nats.cursor import AckMetadata, Cursor, place_of
from rmb_peer.bridges.nats.durable_names import DurableNames
from rmb_peer.bridges.nats.peeker import PeekingCursor
from rmb_peer.bridges.nats.pulls import Pulls, StreamGone
from rmb_peer.bridges.nats.stream import stream_facts
from rmb_peer.bridges.restarts import unexpected
from rmb_peer.direct.core.peers import peer_name
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.errors import OtherError
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.transport.nats_client import Denial, Raw

ACK_EVERY_S = 0.2
"""Seconds between checks for messages that all subscribers have stored.

Those messages are then acknowledged to JetStream.
"""

ACK_WAIT_S = 10
"""The consumer's `ack_wait`: after a bridge restart, unacknowledged messages are redelivered within this time."""

CHECK_OTHERS_EVERY_S = 10.0
"""Seconds between checks of the consumers that a former key may have left, while there are any."""

PASSED_MAX = 100_000
"""Maximum number of passed-over messages behind which a queue still drains. Each takes memory here and in NATS."""

_REDELIVERIES_MAX = 5000  # per `ACK_WAIT_S`
_SLOWDOWN_WHILE_ABSENT = 360
_NOT_UNIQUE = 10100
_NO_SUCH_CONSUMER = 10149
_PULL_MESSAGES = 1000
_PULL_BYTES = 256 * 1024
_PULL_S = 15.0
_LOG = get_logger("bridge")


def holds_nothing_text(stream: str) -> str:
    """Return why a log cannot have a durable publication."""
    return f"stream {stream} has limits retention, where no consumer holds messages back: remove `durable`"


class Durable:
    """A durable JetStream consumer that keeps published messages in their stream until all subscribers have stored
    them.

    Attributes:
        name: the consumer name.
        last_error: why messages are not retained or not acknowledged; empty otherwise.
        unused_consumers: other consumers of a bridge that hold these messages, and that no bridge reads.
        passed_over: which message stays queued because a reader began after it; empty if there is none.
    """

    def __init__(
        self,
        connection: NatsConnection,
        author: bytes,
        stream: str,
        subject: str,
        readers: Iterable[int],
        deliveries: Deliveries | None = None,
        names: DurableNames | None = None,
        *,
        awaits_reader: bool = False,
    ) -> None:
        """Prepare a JetStream consumer that keeps the messages on `subject` in `stream` until all `readers` have them.

        `readers` are the subscribers' twin ids. With `deliveries`, a confirmation counts only for what was sent.
        Without `names`, the consumer is named after the key `author`, and that name is not saved.
        With `awaits_reader`, a further reader has no twin id yet, and every message is kept for it.
        """
        self._connection = connection
        self._stream = stream
        self._subject = subject
        self._names = names or DurableNames(None, author, None, ())
        self.name = self._names.new(subject)
        self.last_error = "the durable consumer is not created yet"
        self.unused_consumers: list[str] = []
        self._check_others_s = 0.0
        self._readers = tuple(readers)
        self._awaits_reader = awaits_reader
        self._confirmations = Confirmations(self._readers)
        self._deliveries = deliveries
        self.passed_over = self._no_room = ""
        self._held: dict[int, tuple[str, str, AckMetadata]] = {}
        self._passed: dict[int, tuple[str, str, AckMetadata]] = {}
        self._spans: object = None
        self._config: dict[str, Any] = {}
        self._room = self._lost_through = self._newest = 0
        self._wake: Callable[[], None] = lambda: None
        self._slowdown = 1
        self._not_redelivered: set[int] = set()
        self._forgot_s = 0.0
        self._all_held_s = 0.0
        self._created = ""
        self._undelivered = 0
        self._has_changed = False

    @property
    def waiting(self) -> int:
        """The number of messages kept in the stream because some subscriber has not confirmed storing them.

        Messages published since NATS last delivered one to this consumer are not counted yet.
        """
        return len(self._held) + len(self._passed) + self._undelivered

    @property
    def absent_readers(self) -> list[int]:
        """The readers for which messages wait, and which have not read the stream recently."""
        return self._confirmations.absent() if self._held or self._undelivered else []

    def is_quiet_after(self, sequence: int) -> bool:
        """Return whether no later message has come, and NATS has room to deliver the next one at once."""
        is_listening = not (self.last_error or self._undelivered or self._passed)
        return is_listening and self._newest <= sequence and len(self._held) < self._config["max_ack_pending"]

    def has_kept(self, filters: Sequence[str], after: int, before: int) -> bool:
        """Return whether no unconfirmed message on `filters` is known in the gap that a reader has found."""
        in_gap = (subject for sequence, (subject, _, _) in self._held.items() if after < sequence < before)
        return after >= self._lost_through and not any(matches(one, subject) for subject in in_gap for one in filters)

    def confirm(
        self,
        twin: int,
        filters: tuple[str, ...],
        sequence: int,
        cursor: Cursor | PeekingCursor,
        question: MessagesRequest | None = None,
    ) -> None:
        """Record that the subscriber `twin` has stored the stream's messages matching `filters`, up to `sequence`.

        `cursor` is the stream reader that serves this subscriber; nothing beyond its position counts. `question`
        says which of the twin's subscriptions this is.
        """
        if twin in self._readers and isinstance(cursor, PeekingCursor):
            now_s = asyncio.get_running_loop().time()
            subscriptions = ((), ()) if question is None else (question.filters, question.overlapping)
            self._confirmations.add(
                twin, filters, Confirmation(min(sequence, cursor.position), cursor.newest_ns, now_s, *subscriptions)
            )
            if not self._has_changed:
                asyncio.get_running_loop().call_later(ACK_EVERY_S, self._wake)
            self._has_changed = True

    async def run(self) -> None:
        """Create the durable JetStream consumer, then acknowledge each message once all subscribers have stored it.

        This runs until cancelled. The consumer is never deleted.
        """
        backoff = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
        while True:
            pulls = Pulls(self._connection, self._stream, self._hold)
            self._wake = pulls.wake
            try:
                await self._connection.client()
                await self._create(pulls)
                await self._serve(pulls)
            except (NatsUnavailable, JetStreamRefused, StreamGone) as error:
                is_taken = isinstance(error, JetStreamRefused) and error.code == _NOT_UNIQUE
                self._lost_through = NUMBER_MAX if is_taken else self._lost_through
                self._report(f"{error}: {taken_text(self._stream, await self._rival())}" if is_taken else str(error))
            except Exception as error:  # noqa: BLE001 - must not end other publications
                self._report(unexpected(error))
            finally:
                pulls.close()
            await asyncio.sleep(backoff.next_s())

    async def _rival(self) -> str | None:
        """Return the name of the consumer that has this one's subjects, if NATS tells it."""
        try:
            rivals = await rivals_for(self._connection, self._stream, self._subject)
        except (NatsUnavailable, JetStreamRefused):
            return None
        return next((one["name"] for one in rivals if one["name"] != self.name), None)

    async def _create(self, pulls: Pulls) -> None:
        facts = await stream_facts(self._connection, self._stream)
        if facts.retention == "limits":
            raise StreamGone(holds_nothing_text(self._stream))
        is_restart = not self._created and await self._names.is_saved(self._stream, self._subject)
        self.name = await self._names.find(self._connection, self._stream, self._subject)
        config = {
            "durable_name": self.name,
            "description": self._names.description,
            "filter_subject": self._subject,
            "deliver_policy": "all",
            "ack_policy": "explicit",
            "ack_wait": int(ACK_WAIT_S * 1_000_000_000),
            "headers_only": True,
        }
        request = {"stream_name": self._stream, "config": config}
        if is_restart and facts.retention == "interest":
            self._lost_through = await self._names.gap(self._stream, self._subject)
            if not await self._exists(request):
                self._created = "before this start"  # so the new consumer counts as a replacement
        info = await self._connection.api(f"CONSUMER.CREATE.{self._stream}.{self.name}", request)
        was_used = info["delivered"]["consumer_seq"] > 0
        self._lost_through = min(facts.last, max([self._lost_through, *(() if was_used else self._held)]))
        is_replacement = not was_used and self._created not in ("", info["created"])
        if is_replacement and facts.retention == "interest":  # NATS discarded what came while there was no consumer
            self._lost_through = (await stream_facts(self._connection, self._stream)).last
            with suppress(OtherError):  # a full account must still be drained
                await self._names.note_gap(self._stream, self._subject, self._lost_through)
        self._created = info["created"]
        self._all_held_s = asyncio.get_running_loop().time() + (2 * ACK_WAIT_S if info["num_ack_pending"] else 0)
        self._held, self._undelivered = {}, info["num_pending"] + info["num_ack_pending"]
        self._passed = {}
        self._config = info["config"]
        self._room = 0
        self._newest = facts.last
        self._slowdown = 1
        self.passed_over = self._no_room = ""
        if self._deliveries is not None:
            await self._deliveries.adopt(self._subject, self._readers, facts.last if was_used else 0)
        await pulls.subscribe()
        pulls.use(info)
        self._check_others_s = 0.0 if facts.retention == "interest" else math.inf

    async def _exists(self, request: dict[str, Any]) -> bool:
        """Return whether NATS has this consumer. An update tells that, and needs no further permission."""
        try:
            await self._connection.api(f"CONSUMER.CREATE.{self._stream}.{self.name}", request | {"action": "update"})
        except JetStreamRefused as error:
            if error.code != _NO_SUCH_CONSUMER:
                raise
            return False
        return True

    async def _serve(self, pulls: Pulls) -> None:
        client = await self._connection.client()
        denials: list[Denial] = []

        def on_denied(denial: Denial) -> None:
            if denial.subject.startswith("$JS.ACK.") and f".{self.name}." in denial.subject:
                denials.append(denial._replace(subject="$JS.ACK.>"))

        client.on_denied.add(on_denied)
        try:
            self._has_changed = True
            ack_error = ""
            while True:
                if not pulls.is_open:
                    await pulls.request(_PULL_MESSAGES, _PULL_BYTES, _PULL_S)
                await pulls.wait(ACK_EVERY_S if self._has_changed else ACK_WAIT_S)
                await self._check_others()
                self._forget_removed()
                if self._has_changed:
                    self._has_changed = False
                    if acks := self._take_confirmed():
                        denials.clear()
                        await self._connection.calling(lambda _: client.write(acks))
                        await self._connection.calling(lambda _: client.flush())  # a denial arrives before this ends
                        ack_error = str(denials[0]) if denials else ""
                    await self._make_room()
                    self._report(ack_error or self._no_room or self._why_stuck())
        finally:
            client.on_denied.discard(on_denied)

    async def _make_room(self) -> None:
        """Let NATS deliver as many messages as if none was passed over.

        It redelivers them less often if they are many or wait for an absent reader, which spares the disk. But it must
        first redeliver those from before this start, or their loss would go unnoticed.
        """
        room = len(self._passed)
        holds_all = asyncio.get_running_loop().time() >= self._all_held_s
        least = _SLOWDOWN_WHILE_ABSENT if holds_all and (self.absent_readers or self._awaits_reader) else 1
        slowdown = max(least, 1 + (room + len(self._held)) // _REDELIVERIES_MAX)
        if (room, slowdown) == (self._room, self._slowdown):
            return
        if slowdown < self._slowdown:  # the messages have not had time to come again at the new pace
            self._forgot_s = asyncio.get_running_loop().time()
        self._room = room
        self._slowdown = slowdown
        window = self._config["max_ack_pending"]
        limits = {"max_ack_pending": window + min(room, PASSED_MAX), "ack_wait": self._config["ack_wait"] * slowdown}
        request = {"stream_name": self._stream, "config": self._config | limits, "action": "update"}
        reason = f"the limit is {PASSED_MAX}" if room > PASSED_MAX else ""
        try:
            await self._connection.api(f"CONSUMER.CREATE.{self._stream}.{self.name}", request)
        except JetStreamRefused as error:
            reason = error.text if room >= window else ""
        advice = "run `bridge rewind` at the reader that began after them, or remove them here"
        self._no_room = reason and f"the queue cannot drain behind {room} unsent messages ({reason}): {advice}"

    async def _check_others(self) -> None:
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._check_others_s:
            others = await self._names.others(self._connection, self._stream, self._subject, self.name)
            self.unused_consumers = [name for name, is_unused in others.items() if is_unused]
            self._check_others_s = now_s + CHECK_OTHERS_EVERY_S if others else math.inf

    def _forget_removed(self) -> None:
        """Stop tracking messages that NATS no longer redelivers, as after a purge. One that still exists comes back."""
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._forgot_s + 2 * ACK_WAIT_S * self._slowdown:
            for sequence in self._not_redelivered:
                if self._held.pop(sequence, None):
                    self._lost_through = max(self._lost_through, sequence)
                elif self._passed.pop(sequence, None):
                    self._spans = None  # `passed_over` may name this message
            self._has_changed |= bool(self._not_redelivered)
            self._not_redelivered = {*self._held, *self._passed}
            self._forgot_s = now_s

    def _hold(self, message: Raw) -> None:
        metadata = place_of(message.reply)
        tracked = self._passed if metadata.sequence in self._passed else self._held
        tracked[metadata.sequence] = (message.subject, message.reply, metadata)
        self._not_redelivered.discard(metadata.sequence)
        self._newest = max(self._newest, metadata.sequence)
        self._undelivered = metadata.pending
        self._has_changed = True

    def _take_confirmed(self) -> bytes:
        """Stop tracking the messages that all readers have stored, and return the NATS commands that acknowledge them.

        If an acknowledgement is lost, it is sent again after the server redelivers the message.
        """
        self._confirmations.expire(asyncio.get_running_loop().time())
        if self._deliveries is not None and (spans := self._deliveries.spans_of(self._readers)) != self._spans:
            self._spans = spans  # a reader may have gone back
            self._held = self._passed | self._held
            self._passed = {}
            self.passed_over = ""
        last = 0 if self._awaits_reader else self._confirmations.stored_at_most()
        confirmed = [
            sequence
            for sequence, (subject, _, metadata) in self._held.items()
            if sequence <= last and self._confirmations.is_stored(subject, sequence, metadata.timestamp_ns)
        ]
        acks = []
        for sequence in confirmed:
            subject, reply, metadata = self._held.pop(sequence)
            if self._was_sent(subject, sequence):
                acks.append(pub_cmd(reply, "", b""))
            else:
                self._passed[sequence] = (subject, reply, metadata)
        return b"".join(acks)

    def _was_sent(self, subject: str, sequence: int) -> bool:
        """Return whether all readers were sent a message that they have confirmed; otherwise note who was not."""
        for reader in self._readers:
            if self._deliveries is not None and not self._deliveries.was_sent(reader, subject, sequence):
                self.passed_over = self.passed_over or (
                    f"message {sequence} on {subject!r} stays queued, because {peer_name(reader)} began to read that "
                    "subject after it"
                )
                return False
        return True

    def _why_stuck(self) -> str:
        for subject in {subject for subject, _, _ in self._held.values()}:
            if (reader := self._confirmations.not_subscribed(subject)) is not None:
                return (
                    f"messages on {subject!r} wait for {peer_name(reader)}, which does not subscribe to them: "
                    "narrow the publication or widen the subscription"
                )
        return ""

    def _report(self, reason: str) -> None:
        error = f"durable consumer {self.name}: {reason}" if reason else ""
        if error and error != self.last_error:
            event(_LOG, logging.WARNING, "durable consumer failed", stream=self._stream, reason=error)
        self.last_error = error
