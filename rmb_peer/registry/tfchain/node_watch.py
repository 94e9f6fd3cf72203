"""Keeps a process on a chain node that is up to date, and reports a problem if there is none. `progress` decides."""

import asyncio
import logging
import math
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import NamedTuple, TypeVar

from rmb_peer.registry.tfchain.connection import WORK_S_MAX, accept_any, dial_node
from rmb_peer.registry.tfchain.errors import ChainUnavailable, NodeRefused
from rmb_peer.registry.tfchain.progress import Progress
from rmb_peer.registry.tfchain.reading import Tip, read_tip
from rmb_peer.registry.tfchain.urls import shown_url
from rmb_peer.registry.tfchain.worker import NodeJob, Nodes, Worker
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.problems import Problem, Severity

OUTAGE_S = 30.0
"""Seconds for which all checks must have failed before that is a problem."""

HOLD_S_MAX = 1.0
"""Seconds for which a record that was found waits for a check, which a silent spare node can delay."""

_LOG = get_logger("chain")
Result = TypeVar("Result")


class Pace(NamedTuple):
    """Seconds between checks of the node in use, between checks during a fault, and between comparisons of nodes."""

    check_s: float
    retry_s: float
    compare_s: float


USUAL = Pace(15.0, 15.0, 600.0)
METERED = Pace(3600.0, 60.0, 24 * 3600.0)


class NodeWatch:
    """Checks the chain node in use, and moves all connections that share `nodes` to a node that is ahead of it."""

    def __init__(
        self,
        nodes: Nodes,
        read_own_tip: Callable[[], Awaitable[Tip]],
        may_rest: Callable[[], Awaitable[bool]],
        pace: Pace,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._nodes = nodes
        self._read_own_tip = read_own_tip
        self._may_rest = may_rest
        self._pace = pace
        self._clock = clock
        self.progress = Progress(pace.compare_s)
        self._checking: asyncio.Task[None] | None = None
        self._checked_at = -math.inf
        self._moves = 0
        self._failing_since: float | None = None
        self._outage: str | None = None

    async def run(self) -> None:
        """Check periodically, until cancelled."""
        while True:
            await asyncio.sleep(self._pace.retry_s)
            if self._failing_since is not None or self._clock() - self._checked_at >= self._pace.check_s:
                await self.check()

    async def check(self, wait_s: float | None = None) -> None:
        """Start a check unless one is running, and wait up to `wait_s` for its end."""
        if self._checking is None or self._checking.done():
            self._checking = asyncio.create_task(self._check(), name="check of chain nodes")
        await asyncio.wait([self._checking], timeout=wait_s)

    async def up_to_date(self, read: Callable[[], Awaitable[Result]], *, strict: bool = False) -> Result:
        """Return the result of `read`, and repeat it on a better node if its node turns out to be behind.

        An old result is preferred to a long wait or an error, unless it is `None` or `strict` is set.

        Raises:
            ChainUnavailable: no node is usable, or the node is known to be behind and an old result will not do.
        """
        moves = self._moves
        try:
            result = await read()
        except ChainUnavailable as error:
            self._note_fault(error.detail)
            raise
        if len(self._nodes) == 1 and not self.progress.is_behind():
            return result
        is_unchecked = self._nodes.current != self.progress.url
        is_doubtful = result is None or self.progress.is_behind() or (strict and self._checked_at == -math.inf)
        if is_unchecked or (is_doubtful and self._clock() - self._checked_at >= USUAL.check_s):
            self._checked_at = -math.inf  # so that other reads that find nothing wait for this check too
            await self.check(None if strict or result is None else HOLD_S_MAX)
        if moves != self._moves:
            result = await read()
        if strict or result is None:
            self.require_current()
        return result

    def require_current(self) -> None:
        """Raise `ChainUnavailable` if the node in use is known to be behind."""
        if self.progress.is_behind():
            raise ChainUnavailable(f"{self._fault()}, so it may lack this twin or its changes: try again later")

    def problems(self) -> Iterator[Problem]:
        """Yield a problem during a lasting outage."""
        if self._outage is not None:
            cause = f"New and changed twins cannot be read from tfchain: {self._outage}"
            yield Problem("chain_unavailable", Severity.ERROR, cause, "Repair a node, or add one with --substrate")

    async def close(self) -> None:
        """End a running check."""
        if self._checking is not None:
            await end_tasks([self._checking])

    async def _check(self) -> None:
        try:
            own = await self._read_own_tip()
            self.progress.note(own.url, own.time_s, self._clock())
            if len(self._nodes) == 1 and self.progress.is_behind() and await self._may_rest():
                self.progress.newest_s = own.time_s  # a development chain was reset, and may get no block by itself
            may_rest = self.progress.is_stalled() and await self._may_rest()
        except ChainUnavailable as error:
            self._note_fault(error.detail)
        else:
            if self.progress.should_compare():
                await self._compare(own)
            self._note_fault(self._fault(may_rest))
        self._checked_at = self._clock()

    async def _compare(self, own: Tip) -> None:
        tips = await asyncio.gather(*(_tip_of(url) for url in self._nodes if url != own.url))
        if wrong := [shown_url(tip.url) for tip in tips if tip is not None and tip.genesis != own.genesis]:
            event(_LOG, logging.WARNING, "some nodes serve another chain: correct --substrate", unused=wrong)
        others = {tip.url: tip.time_s for tip in tips if tip is not None and tip.genesis == own.genesis}
        if (better := self.progress.compare(others, self._clock())) is not None:
            event(_LOG, logging.WARNING, "a chain node is behind", node=shown_url(own.url), using=shown_url(better))
            self._nodes.choose(better)
            self._moves += 1

    def _fault(self, may_rest: bool = False) -> str | None:
        fault = self.progress.fault(may_rest)
        return fault and f"the node {shown_url(self._nodes.current)} {fault}"

    def _note_fault(self, fault: str | None) -> None:
        if fault is None:
            self._failing_since = self._outage = None
        elif self._failing_since is None:
            self._failing_since = self._clock()
        elif self._clock() - self._failing_since >= OUTAGE_S:
            if self._outage is None:
                event(_LOG, logging.WARNING, "no chain node is up to date", reason=fault)
            self._outage = fault


async def _tip_of(url: str) -> Tip | None:
    """Ask a spare node for its newest block, over a short-lived connection; `None` if it gives no usable response."""
    worker = Worker(
        Nodes([url]), dial=dial_node, check=accept_any, connect_s_max=WORK_S_MAX, check_s_max=0, grace_s=0, rounds=1
    )
    job = NodeJob(read_tip, WORK_S_MAX, repeat=False)
    worker.put(job)
    try:
        return await asyncio.wait_for(asyncio.wrap_future(job.outcome), WORK_S_MAX)
    except (ChainUnavailable, NodeRefused, TimeoutError):
        return None
    finally:
        worker.give_up()
