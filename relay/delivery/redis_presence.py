"""Tracks in Redis which relay process each session is connected to.

The hash `relay.presence:{<twin>}` maps each session to its process, the number of its connection, and the number of
envelopes that other processes have appended to its mailbox.

A process sends its updates in ordered batches: registrations, deregistrations and checks. A check verifies that a
session is still registered here, and detects appends whose pub/sub notification was missed. All sessions are checked

- whenever the pub/sub channel connects or reconnects, because notifications in between are lost;
- after other processes have declared this one dead;
- when a process has started or ended, and a few seconds after a link to one has ended (see `passing`);
- every few seconds while a live process has no link, to cover any other loss.

So notifications only reduce latency; correctness does not depend on them.
"""

import asyncio
import logging
import random
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Literal

from redis.asyncio import Redis

from relay.delivery.members import HeartbeatResult, Members
from relay.delivery.sender_epochs import UNKNOWN, SenderEpochs
from relay.delivery.sessions import Session, Sessions
from relay.log_lines import printable
from relay.mailboxes.presence_script import ELSEWHERE, ENTRY_SECONDS, KEEP, RESTORED
from relay.store.batcher import Batcher
from relay.store.client import STORE_ERRORS, Store, by_group, is_cluster, says_no, unless_shard_hangs, warn_of_outage
from relay.store.keys import PROCESSES_CHANNEL, presence_field, presence_key, process_channel
from relay.store.lanes import STALLED_S, batcher_for
from relay.store.settings import Timing
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.runtime.concurrency.tasks import TaskGroup, end_tasks
from rmb_peer.runtime.logs import event, get_logger

CHECKS_PER_S_MAX = 1000
"""Maximum number of sessions that the periodic presence check verifies per second.

The check verifies that Redis lists each session as connected to this process. The limit was chosen by estimate.
"""

KNOWN_S = 0.25
"""Seconds for which this process caches where a twin's sessions are connected.

This limits the rate of Redis queries. The value was chosen by estimate.
"""

KNOWN_MAX = 10_000
"""Maximum number of twins in the presence cache.

For each twin, the cache lists the sessions that are connected to other relay processes.
"""

BATCH_ITEMS_MAX = 500
RETRY_S_FIRST = 0.05
RETRY_S_MAX = 1.0
CLOSE_S_MAX = 2.0
"""Seconds that `close` waits for Redis to store pending session updates and deregister this process.

The value was chosen by estimate.
"""

_LOG = get_logger("relay.presence")

Act = Literal["enter", "leave", "check"]


class PresenceClosed(Exception):
    """A session's connect or disconnect could not be recorded in Redis, because the relay is shutting down."""


@dataclass(frozen=True, slots=True)
class _Update:
    act: Act
    session: Session


class RedisPresence:
    """A directory, in a Redis server or cluster, of which relay process each session is connected to.

    Call `start`, then run `run` as a task.
    """

    def __init__(
        self,
        store: Store,
        news: Callable[[], Redis],
        sessions: Sessions,
        epochs: SenderEpochs,
        *,
        process: str,
        timing: "Timing | None" = None,
    ) -> None:
        """Create the directory of which relay process each session is connected to; Redis is not used before `start`.

        Args:
            store: the Redis client; the caller closes it.
            news: creates a connection for pub/sub notifications.
            sessions: the sessions connected to this process.
            epochs: the counter that numbers connecting senders, to keep their envelopes in order across processes.
            process: a name that no other process on this Redis uses or has used.
            timing: the heartbeat and check intervals.
        """
        self._store: Any = store  # the plain and cluster clients have needlessly different types
        self._news = news
        self._cluster = is_cluster(store)
        self._sessions = sessions
        self._epochs = epochs
        self._process = process
        timing = timing or Timing()
        self._beat_s = timing.beat_s
        self._life_s = timing.life_s
        self._others_kept_until_s = 0.0
        self._checking: set[Session] = set()
        self._check_s = timing.check_s
        self._quiet_check_s = timing.quiet_check_s
        self._linked: frozenset[str] = frozenset()
        self._links_changed = False
        self._members = Members(store, process, life_s=timing.life_s)
        self._keep = self._store.register_script(KEEP)
        self._others: frozenset[str] = frozenset()
        self._alone_joins: int | None = None
        """Number used to detect whether another relay process has started.

        Redis counts the starts of relay processes. This is the count from when this process was last known to be alone.
        While the count in Redis still equals it, no other process has started since.
        """
        self._known: dict[int, tuple[float, frozenset[str]]] = {}
        """Cache by twin id: the time of the query, and the names of the twin's sessions on other live processes."""
        self._beat_soon = asyncio.Event()
        self._check_soon = asyncio.Event()
        self._subscribed = asyncio.Event()
        self._closing = asyncio.Event()
        self._registering = asyncio.Lock()
        self._now_s = asyncio.get_running_loop().time
        self._updates: Batcher[_Update, int] = batcher_for(
            store,
            self._send,
            lambda item: 0,
            PresenceClosed,
            tag_of=lambda item: str(item.session.owner.twin),
            batch_items_max=BATCH_ITEMS_MAX,
            batch_bytes_max=1,
            held_items_max=BATCH_ITEMS_MAX,
            held_bytes_max=1,
        )

    # --- `Presence` ---------------------------------------------------------------------------------------------------

    @property
    def others(self) -> int:
        """The number of other live relay processes."""
        return len(self._others)

    @property
    def processes(self) -> frozenset[str]:
        """The names of the other live relay processes."""
        return self._others

    def links_changed(self, linked: frozenset[str]) -> None:
        """Record that a link to another process has come up or ended, and which processes have one now."""
        self._linked = linked
        self._links_changed = True

    def notified(self, data: bytes) -> None:
        """Process a notification that came over a link; see `_on_notification`."""
        self._on_notification(data)

    def enter(self, session: Session) -> "asyncio.Future[None]":
        """Record in Redis that `session` is connected to this relay process.

        Return a future that completes, without an exception, once the write has succeeded or failed.
        """
        entered: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def on_sent(sent: "asyncio.Future[int]") -> None:
            _consume_exception(sent)
            if not entered.done():
                entered.set_result(None)

        self._updates.submit(_Update("enter", session)).add_done_callback(on_sent)
        return entered

    def leave(self, session: Session) -> None:
        """Queue the removal of the Redis entry that says that `session` is connected to this relay process."""
        self._updates.submit(_Update("leave", session)).add_done_callback(_consume_exception)

    def peek(self, owner: Address) -> bool | None:
        """Return whether the session is connected to another process, or `None` if that is not cached."""
        if not self._others:
            return False
        queried_s, elsewhere = self._known.get(owner.twin, (-KNOWN_S, frozenset()))
        if self._now_s() - queried_s > KNOWN_S:
            return None
        return presence_field(owner.session) in elsewhere

    async def ask(self, twin: int) -> None:
        """Query Redis for which of the twin's sessions are connected to other relay processes, and cache the result.

        A failure is logged, not raised.
        """
        key = presence_key(twin)
        try:
            entries = await unless_shard_hangs(self._store, key, partial(self._store.hgetall, key))
        except STORE_ERRORS as error:
            warn_of_outage(_LOG, "cannot query the presence of a twin", twin=twin, reason=type(error).__name__)
            return
        if len(self._known) >= KNOWN_MAX:
            self._known.clear()
        there = {field.decode(): entry.partition(b":")[0].decode() for field, entry in entries.items()}
        elsewhere = frozenset(field for field, process in there.items() if process in self._others)
        self._known[twin] = (self._now_s(), elsewhere)

    # --- lifecycle ----------------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Add this process to the set of live relay processes in Redis. Call before registering any session.

        Raises:
            RedisError, OSError: Redis is unavailable.
        """
        self._apply_heartbeat(await self._members.beat(joining=True))

    async def run(self) -> None:
        """Keep Redis's record of this relay process and its connected sessions current, until `close` is called.

        This writes connects, disconnects and heartbeats, receives other processes' pub/sub notifications, and
        periodically verifies the sessions' entries.
        """
        async with TaskGroup() as tasks:
            work = (self._updates.run(), self._send_heartbeats(), self._listen(), self._checks())
            workers = [tasks.create_task(item) for item in work]
            await self._closing.wait()
            await end_tasks(workers)

    async def listens(self) -> None:
        """Wait until this process has subscribed to the pub/sub channel on which other relay processes notify it."""
        await self._subscribed.wait()

    async def close(self) -> None:
        """Finish writing session connects and disconnects to Redis, then remove this process from the set of live relay
        processes.

        Idempotent.
        """
        if self._closing.is_set():
            return
        try:
            async with asyncio.timeout(CLOSE_S_MAX):
                await self._updates.idle()
                async with self._registering:
                    await self._members.leave()
        except (*STORE_ERRORS, TimeoutError) as error:
            event(
                _LOG,
                logging.WARNING,
                "cannot deregister this process; its entry will expire",
                reason=type(error).__name__,
            )
        self._closing.set()

    # --- outgoing updates ---------------------------------------------------------------------------------------------

    async def _send(self, batch: Sequence[_Update]) -> list[int | Exception]:
        backoff = _new_backoff()
        while True:
            try:
                results = await by_group(batch, self._group_of, self._send_group)
                await self._assign_epochs([item.session for item in batch if item.act != "leave"])
                break
            except STORE_ERRORS as error:
                if says_no(error):  # for example out of memory; a later check may succeed
                    event(_LOG, logging.ERROR, "Redis rejected a presence update", reason=str(error))
                    return [error for _ in batch]
                warn_of_outage(_LOG, "Redis is unavailable, retrying", reason=type(error).__name__)
            await asyncio.sleep(backoff.next_s())
        for item, result in zip(batch, results, strict=True):
            self._apply_result(item, result)
        return list(results)

    def _group_of(self, item: _Update) -> Hashable:
        return item.session.owner.twin if self._cluster else None

    async def _send_group(self, batch: Sequence[_Update]) -> list[int]:
        arguments: list[Any] = [self._process, ENTRY_SECONDS, " ".join((self._process, *self._others))]
        for item in batch:
            session = item.session
            owner = session.owner
            # A session that was replaced meanwhile must not register again.
            gone = item.act != "leave" and self._sessions.get(owner) is not session
            act = "leave" if gone else item.act
            arguments += (act, presence_field(owner.session), session.generation, session.feed.foreign, str(owner))
        keys = [presence_key(item.session.owner.twin) for item in batch]
        return [int(result) for result in await self._keep(keys=keys, args=arguments)]

    async def _assign_epochs(self, sessions: list[Session]) -> None:
        """Give each newly connected session a number that marks when it connected (see `SenderEpochs`).

        The session gets a new number if other relay processes may exist, otherwise the shared `SenderEpochs.floor`. The
        session's envelopes may skip a receiver's mailbox only if that mailbox was read to the end after the number was
        issued.
        """
        new = [session for session in sessions if session.since == UNKNOWN]
        if not new:
            return
        # On a cluster the counter of starts is on one shard, which must not delay the twins of the others.
        alone = not self._cluster and not self._others and await self._members.joins() == self._alone_joins
        since = self._epochs.floor if alone else self._epochs.next()
        for session in new:
            session.since = since

    def _apply_result(self, item: _Update, result: int) -> None:
        session = item.session
        if item.act == "leave" or self._sessions.get(session.owner) is not session:
            return
        if result == ELSEWHERE:
            self._supersede(session)
        elif result == RESTORED:
            session.feed.rewind()
        else:
            session.feed.poke(result)

    def _supersede(self, session: Session) -> None:
        event(_LOG, logging.INFO, "superseded by another process", session=printable(session.owner))
        self._sessions.unregister(session)
        session.supersede()

    # --- membership ---------------------------------------------------------------------------------------------------

    async def _send_heartbeats(self) -> None:
        while True:
            try:
                async with asyncio.timeout(self._beat_s):
                    await self._beat_soon.wait()
            except TimeoutError:
                pass
            self._beat_soon.clear()
            try:
                async with self._registering:
                    if self._closing.is_set():  # a heartbeat would register this process again
                        return
                    beat = await self._members.beat()
            except STORE_ERRORS as error:
                event(_LOG, logging.DEBUG, "cannot send a heartbeat", reason=type(error).__name__)
                continue
            if beat.rolled_back:
                text = "Redis has lost data: it was flushed, or went back to an earlier state"
                event(_LOG, logging.ERROR, text, effect="stored messages may be lost or delivered again")
                self._check_soon.set()
            elif not beat.lived:
                event(_LOG, logging.WARNING, "other processes declared this one dead", sessions=len(self._sessions))
                self._check_soon.set()
            if self._cluster and not beat.lived:  # the list's shard was unavailable: the others need time to return
                self._others_kept_until_s = self._now_s() + self._life_s
            if self._now_s() < self._others_kept_until_s:
                beat = replace(beat, others=beat.others | self._others)
            self._apply_heartbeat(beat)

    def _apply_heartbeat(self, beat: HeartbeatResult) -> None:
        if beat.others != self._others:
            event(_LOG, logging.INFO, "relay processes sharing this Redis", others=len(beat.others))
            self._check_soon.set()  # a process that has died may have appended without sending the notification
        self._others = beat.others
        if beat.others or self._alone_joins == beat.joins:
            return
        if self._alone_joins is not None or self._epochs.now:
            self._epochs.became_alone()
        self._alone_joins = beat.joins

    # --- notifications from other processes ---------------------------------------------------------------------------

    async def _listen(self) -> None:
        backoff = _new_backoff()
        level = logging.WARNING
        while True:
            client: Any = self._news()
            channels = client.pubsub()
            try:
                await channels.subscribe(process_channel(self._process), PROCESSES_CHANNEL)
                while True:
                    news = await channels.get_message(timeout=None)
                    backoff.reset()
                    if news is None:
                        continue
                    if news["type"] == "subscribe":  # notifications before it were missed
                        level = logging.WARNING
                        self._subscribed.set()
                        self._check_soon.set()
                    elif news["channel"] == PROCESSES_CHANNEL.encode():
                        self._beat_soon.set()
                    else:
                        self._on_notification(news["data"])
            except STORE_ERRORS as error:
                event(_LOG, level, "cannot receive notifications from other processes", reason=type(error).__name__)
                level = logging.DEBUG
            finally:
                await channels.aclose()
                await client.aclose()
            await asyncio.sleep(backoff.next_s())

    def _on_notification(self, data: bytes) -> None:
        """Process a pub/sub message from another relay process about a session connected to this process.

        `more <registration> <count> <address>` means that other processes have appended `count` entries to its mailbox,
        which are then fetched. `gone <registration> 0 <address>` means that the session has reconnected to another
        process, so its connection here is closed. `registration` is the number of the session's connection.
        """
        try:
            what, registration, foreign, owner_text = data.decode().split(" ", 3)
            session = self._sessions.get(Address.parse(owner_text))
            number = int(registration)
            count = int(foreign)
        except ValueError:
            event(_LOG, logging.WARNING, "ignored a malformed notification from another process")
            return
        if session is None or session.generation != number:
            return
        if what == "more":
            session.feed.poke(count)
        elif what == "gone":
            self._supersede(session)

    # --- checks for lost notifications --------------------------------------------------------------------------------

    async def _checks(self) -> None:
        checked_s = self._now_s()
        while True:
            try:
                async with asyncio.timeout(self._check_s):
                    await self._check_soon.wait()
            except TimeoutError:
                in_doubt = self._links_changed or self._others - self._linked
                if not in_doubt and self._now_s() - checked_s < self._quiet_check_s:
                    continue
            self._check_soon.clear()
            checked_s = self._now_s()
            self._links_changed = False
            await self._check()

    async def _check(self) -> None:
        sessions = tuple(self._sessions)
        for start in range(0, len(sessions), BATCH_ITEMS_MAX):
            chunk = sessions[start : start + BATCH_ITEMS_MAX]
            if sent := [self._submit_check(session) for session in chunk if session not in self._checking]:
                await asyncio.wait(sent, timeout=STALLED_S if self._cluster else None)
            if start + BATCH_ITEMS_MAX < len(sessions):
                await asyncio.sleep(BATCH_ITEMS_MAX / CHECKS_PER_S_MAX)

    def _submit_check(self, session: Session) -> "asyncio.Future[int]":
        """Queue a check. Until it ends the session gets no other, so that none pile up for a shard that hangs."""

        def on_sent(sent: "asyncio.Future[int]") -> None:
            self._checking.discard(session)
            _consume_exception(sent)

        self._checking.add(session)
        sent = self._updates.submit(_Update("check", session))
        sent.add_done_callback(on_sent)
        return sent


def _new_backoff() -> Backoff:
    """Return a new backoff for retrying Redis operations."""
    return Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)


def _consume_exception(sent: "asyncio.Future[int]") -> None:
    """Retrieve the future's exception so that asyncio does not report it; the failure was already logged."""
    if not sent.cancelled():
        sent.exception()
