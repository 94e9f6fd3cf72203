"""Serving of the publications without the lease, while a full NATS account lets no standby acquire it.

Only a bridge can drain a durable queue. It needs no lease for that, because it saves nothing, copies nothing, and
acknowledges only what all readers have confirmed.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from rmb_peer.bridges.nats.drain_turn import DrainTurn
from rmb_peer.bridges.nats.lease import NatsLease
from rmb_peer.bridges.state.positions import STATUS, Positions
from rmb_peer.protocol.errors import OtherError
from rmb_peer.runtime.concurrency.tasks import end_tasks


class _ReadOnly(NatsLease):
    """The values of a lease that this process does not hold."""

    async def save(self, name: str, text: str) -> None:
        if name != STATUS and text != await self.load(name):  # a standby saves its status itself
            raise OtherError(f"saving {name!r} needs the lease")


class Draining:
    """Starts and ends the draining of one process.

    Attributes:
        state: an addition to the lease's error; empty unless draining is needed.
    """

    def __init__(
        self,
        lease: NatsLease,
        term_of: Callable[[Positions], Awaitable[str]],
        serve: Callable[[Positions, DrainTurn, "asyncio.Task[None]"], Coroutine[Any, Any, None]],
    ) -> None:
        """Prepare to drain whenever NATS has no room for `lease`.

        Args:
            lease: the lease for which this process competes.
            term_of: returns the latest term; raises `OtherError` if the positions are not fit to be used unchanged.
            serve: serves the publications until the task that it gets has ended.
        """
        self._lease = lease
        self._term_of = term_of
        self._serve = serve
        self._positions = _ReadOnly(lease.connection, lease.name)
        self._turn = DrainTurn(lease.connection, lease.name)
        self._term = ""
        self._tasks: list[asyncio.Task[None]] = []
        self.state = ""

    async def update(self, streams: list[str]) -> None:
        """Begin or end draining. `streams` are those of the durable publications that this process can serve."""
        if not (streams and self._lease.lacks_room) or any(task.done() for task in self._tasks):
            await self.end()
            return
        try:
            if not self._tasks:
                await self._positions.inherit(())
            term = await self._term_of(self._positions)
            self._term = self._term or term
            if term != self._term:
                self._lease.note_room()
                await self.end()
            elif not self._tasks:
                await self._begin(min(streams))
        except OtherError as error:
            await self.end()
            self.state = f"; cannot drain the queues: {error}"

    async def _begin(self, stream: str) -> None:
        self._turn.stream = stream
        if await self._turn.take():
            lost = asyncio.create_task(self._turn.renew_until_lost())
            self._tasks = [lost, asyncio.create_task(self._serve(self._positions, self._turn, lost))]
        self.state = f"; {self._turn.outcome}"

    async def end(self) -> None:
        """Stop draining, if this process does that. Raise what made it fail."""
        tasks, self._tasks = self._tasks, []
        self._term = self.state = ""
        if tasks:
            await end_tasks(tasks[:1])
            await tasks[1]
