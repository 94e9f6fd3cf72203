"""The reconnect loop that keeps a remaphore receiver subscribed to its NATS subject.

With `--durable`, the receiver also gets the messages that senders stored in JetStream.
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from rmb_peer.remaphore.core.filters import Filter
from rmb_peer.remaphore.core.settings import Settings
from rmb_peer.remaphore.diagnostics import StderrWriter
from rmb_peer.remaphore.durable import DurableMessages, T, despite_election, may_lack_quorum
from rmb_peer.remaphore.intake import Intake
from rmb_peer.remaphore.links import Connection, Denied, Dialer, LinkError, Lost
from rmb_peer.runtime.concurrency.tasks import is_set_within

AGAIN_S = 2.0
"""Seconds before a receiver retries JetStream, or a command that could not start. Each attempt is logged."""


class Listener:
    """A NATS subscription that reconnects automatically, and gives access to its current NATS connection."""

    def __init__(
        self,
        settings: Settings,
        dialer: Dialer,
        subject: str,
        passing: Filter,
        intake: Intake,
        notes: StderrWriter,
        retention_ns: int | None,
        *,
        has_timeout: bool = False,
    ) -> None:
        """Create a self-reconnecting NATS subscription; `run` connects it.

        Args:
            settings: provides the subject prefix, from which the name of the JetStream bucket of durable (stored)
                messages is derived.
            dialer: opens connections.
            subject: the subject to subscribe to.
            passing: the receiver's message filter; only its uuid is used, to select stored messages.
            intake: receives the messages.
            notes: logs lost connections.
            retention_ns: the maximum age of stored messages to read; 0 for all that the bucket retains; `None` (without
                `--durable`) to read none.
            has_timeout: the caller limits the wait, so the start need not fail while NATS lacks a quorum.
        """
        self._settings = settings
        self._dialer = dialer
        self._subject = subject
        self._passing = passing
        self._intake = intake
        self._notes = notes
        self._retention_ns = retention_ns
        self._has_timeout = has_timeout
        self._has_connected = False
        self.last_error: LinkError | None = None
        self._server_behind_ns = 0
        self._may_read_next = True
        self._pulls = False
        self._up = asyncio.Event()
        self._connection: Connection | None = None
        self.ready = asyncio.Event()
        self.kept: DurableMessages | None = None

    async def run(self) -> None:
        """Connect, subscribe, and reconnect after each lost connection, until cancelled.

        Raises:
            LinkError: login or permission denied; at the start also no JetStream, or an invalid subject.
        """
        while True:
            connection = await self._dialer.dial()
            self._has_connected = True
            try:
                await self._serve(connection)
            except Lost as error:
                self._notes.log(f"Connection lost: {error}")
                self._pulls = self.kept is not None and not self.kept.has_read_all
            except LinkError as error:
                awaits_quorum = self._has_timeout and may_lack_quorum(connection, error)
                if isinstance(error, Denied) or not (self.ready.is_set() or awaits_quorum):
                    raise
                self.last_error = error
                self._notes.log(f"Waiting for NATS: {error}")
                await asyncio.sleep(AGAIN_S)  # before closing, so that live messages still arrive
            finally:
                self._up.clear()
                self._connection = None
                await connection.close()

    async def _serve(self, connection: Connection) -> None:
        self._intake.subscribing()
        await connection.subscribe(self._subject, self._intake.arrived)
        await connection.flush()
        following = None
        try:
            if self._retention_ns is not None:
                follow = partial(self._follow, connection, self._retention_ns)
                following = await (follow() if self.ready.is_set() else despite_election(connection, follow))
            self._connection = connection
            self._up.set()
            self._notes.log("Connected again" if self.ready.is_set() else "Ready")
            self.ready.set()
            await asyncio.wait({connection.lost, *([following] if following else [])}, return_when="FIRST_COMPLETED")
            if following is not None and following.done():
                following.result()
            raise Lost(connection.why_lost)
        finally:
            if following is not None:
                following.cancel()
                await asyncio.wait({following})

    async def _follow(self, connection: Connection, wanted_ns: int) -> asyncio.Future[None]:
        kept = self.kept = await DurableMessages.open(connection, self._settings, wanted_ns)
        self._server_behind_ns = await kept.server_behind_ns()
        if self._pulls and self._may_read_next:
            await self._pull(kept)
        caught_up = asyncio.Event()
        following = asyncio.ensure_future(kept.follow(self._subject, self._passing.uuid, self._on_stored, caught_up))
        reached = asyncio.ensure_future(caught_up.wait())
        try:
            await asyncio.wait({following, reached}, return_when=asyncio.FIRST_COMPLETED)
        except BaseException:
            following.cancel()
            raise
        finally:
            reached.cancel()
        if following.done():
            following.result()
        return following

    async def _pull(self, kept: DurableMessages) -> None:
        """Fetch the stored messages one by one, because NATS drops a client that is too slow for all at once."""
        self._notes.log("Fetching the stored messages one by one")
        try:
            await kept.pull(self._subject, self._passing.uuid, self._on_stored)
        except Denied as error:
            self._may_read_next = False
            self._notes.log(f"Fetching the stored messages all at once: {error}")

    def _on_stored(self, encoded: bytes, stored_ns: int) -> None:
        assert self.kept is not None
        self._intake.kept(encoded, stored_ns, self.kept.retention_ns, self._server_behind_ns)

    async def catch_up(self, stop: asyncio.Event) -> bool:
        """Fetch one stored message that has not arrived yet. Return true if there is none, or if NATS refuses to tell.

        The bucket's watcher can stall while the connection stays up, for example behind a leaf node.
        """
        if not self.is_connected:
            await is_set_within(stop, AGAIN_S)
            return False
        assert self.kept is not None
        asked_s = time.monotonic()
        try:
            return not (
                self._may_read_next and await self.kept.read_next(self._subject, self._passing.uuid, self._on_stored)
            )
        except Denied as error:
            self._may_read_next = False
            self._notes.log(f"New messages may overtake stored ones after an outage: {error}")
        except Lost:
            await is_set_within(stop, AGAIN_S)  # `run` reports it
        except LinkError as error:
            self._notes.log(f"Waiting for NATS: {error}")
            await self.reconnect(asked_s)
        return False

    @property
    def is_connected(self) -> bool:
        """Whether the subscription has a connection that is not known to be lost."""
        return self._connection is not None and not self._connection.lost.done()

    @property
    def why_not_ready(self) -> str:
        """The text for a timeout before `ready` is set."""
        if self.kept is None and self._has_connected and self._retention_ns is not None:
            return self._dialer.with_failure("JetStream was not available in time: check that most NATS servers run it")
        if self.kept is None:
            return self._dialer.with_failure("no server was reached in time")
        return self._dialer.with_failure("the stored messages did not arrive in time: allow more time with -t")

    @property
    def max_payload(self) -> int | None:
        """The maximum message size that the server accepts; `None` while disconnected."""
        return None if self._connection is None else self._connection.max_payload

    async def reconnect(self, asked_s: float = math.inf) -> None:
        """Close the current connection, so that `run` opens the bucket again, perhaps on another server.

        A connection stays while stored messages are arriving, because a new one would receive them all again.
        It also stays if they may have delayed the failed request, which was sent at the monotonic time `asked_s`.
        """
        connection = self._connection
        if connection and not (connection.client.is_in_backlog or connection.client.had_backlog_after(asked_s)):
            await connection.close()

    async def confirmed(self, stop: asyncio.Event, call: Callable[..., Awaitable[T]], *arguments: bytes) -> T:
        """Call a method of `DurableMessages` until the server confirms it. Raise `LinkError` if stopped before."""
        while True:
            asked_s = time.monotonic()
            try:
                return await call(self.kept, *arguments)
            except Denied:
                raise
            except Lost:
                pass  # `run` reports it
            except LinkError as error:
                self._notes.log(f"Waiting for NATS: {error}")
                await self.reconnect(asked_s)
            if await is_set_within(stop, AGAIN_S):
                raise LinkError(
                    "stopped before NATS confirmed a claim: if the next start skips a message, send it again"
                )

    async def connection(self) -> Connection:
        """Return this subscription's current NATS connection, waiting for a reconnect if it is down."""
        while self._connection is None:
            await self._up.wait()
        return self._connection


async def until_ready(listener: Listener, running: asyncio.Future[None], deadline_s: float | None) -> bool:
    """Wait until `listener` has subscribed to its NATS subject, and return whether that happened before the deadline.

    Args:
        listener: the self-reconnecting NATS subscription.
        running: the task that runs `listener.run`.
        deadline_s: the deadline in event loop time; `None` waits forever.

    Raises:
        LinkError: `listener.run` ended with a fatal NATS error, or has waited in vain for a quorum.
    """
    ready = asyncio.ensure_future(listener.ready.wait())
    try:
        left_s = None if deadline_s is None else max(0.0, deadline_s - asyncio.get_running_loop().time())
        both: list[asyncio.Future[Any]] = [ready, running]
        await asyncio.wait(both, timeout=left_s, return_when=asyncio.FIRST_COMPLETED)
        if running.done():
            running.result()
            raise LinkError("nats: connection closed")
        if listener.last_error is not None and not listener.ready.is_set():
            raise listener.last_error
        return listener.ready.is_set()
    finally:
        ready.cancel()
