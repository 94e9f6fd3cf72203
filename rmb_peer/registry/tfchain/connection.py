"""An asyncio interface to blocking calls on a chain node, with failover over several URLs.

`substrate-interface` blocks and is not thread-safe (spec tfchain 11), so one thread owns the connection and runs jobs
sequentially (`worker`). A thread that misses its deadline is abandoned: its socket is shut down, and a new thread
continues with the next URL.
"""

import asyncio
import logging
import random
import time
from collections.abc import Callable, Sequence
from typing import TypeVar

from rmb_peer.protocol.backoff import Backoff
from rmb_peer.registry.tfchain.errors import ChainUnavailable
from rmb_peer.registry.tfchain.node import Node
from rmb_peer.registry.tfchain.urls import shown_url
from rmb_peer.registry.tfchain.worker import Check, Dial, GivenUp, NodeJob, Nodes, Worker
from rmb_peer.runtime.logs import event, get_logger

CONNECT_S_MAX = 12.0
"""Timeout of one attempt to connect to a chain node, as in the Rust implementation of RMB (spec tfchain 7)."""

ROUNDS = 2
"""Number of passes over the node URLs before a call fails, as in the Rust implementation of RMB."""

WORK_S_MAX = 10.0
"""Timeout of one call to a chain node, excluding connecting. Reading 256 twins takes milliseconds."""

CHECK_S_MAX = 30.0
"""Timeout in seconds for checking that a newly connected node serves the expected blockchain.

Decoding the chain's type definitions (metadata) takes a second, or many seconds on a busy machine.
"""

GRACE_S = 15.0
"""Seconds by which a call to a chain node may overrun its timeout before its thread is abandoned and replaced.

The margin allows for delays that socket timeouts do not limit: DNS resolution, importing `substrate-interface`, and a
busy machine.
"""

PAUSE_S_FIRST = 1.0
PAUSE_S_MAX = 6.0
"""First and maximum seconds of the backoff after all chain nodes have failed. Calls fail immediately during it.

The values are those of the Rust programs (spec rmb 7.5).
"""

CLOSE_S_MAX = 2.0
"""Seconds that `close` waits for the connection's worker thread to exit."""

_LOG = get_logger("chain")

Result = TypeVar("Result")


def dial_node(url: str, open_s_max: float) -> Node:
    """Connect to the node at `url` within `open_s_max` seconds."""
    return Node(url, open_s_max=open_s_max)


def accept_any(node: Node) -> None:
    """Accept any chain node without validation; the default check for a newly connected node."""


class ChainConnection:
    """A connection to one of several tfchain nodes, with automatic failover.

    Any number of tasks may use `call`; their functions run in order on one worker thread. Subscribing to new blocks
    occupies that thread, so it needs a connection of its own.
    """

    def __init__(
        self,
        urls: Sequence[str],
        *,
        check: Check = accept_any,
        dial: Dial | None = None,
        clock: Callable[[], float] = time.monotonic,
        connect_s_max: float = CONNECT_S_MAX,
        check_s_max: float = CHECK_S_MAX,
        rounds: int = ROUNDS,
        grace_s: float = GRACE_S,
        pauses: Backoff | None = None,
    ) -> None:
        """Create the connection; it connects on the first call.

        Args:
            urls: `ws://` or `wss://` nodes of one chain, in order of preference.
            check: validates a newly connected node, on the thread; raises `NodeFailed` to reject it.
            dial: connects to a URL within a timeout, or raises `NodeFailed`.
            clock: returns monotonic seconds.
            connect_s_max: the timeout of one connection attempt.
            check_s_max: the timeout of `check`.
            rounds: the number of passes over `urls`.
            grace_s: how long a thread may overrun a timeout before it is abandoned.
            pauses: the backoff after all nodes failed, during which calls fail fast.
        """
        assert urls, "a chain needs a node"
        self._nodes = Nodes.of(urls)
        self._check = check
        self._dial = dial or self._dial_node
        self._clock = clock
        self._connect_s_max = connect_s_max
        self._check_s_max = check_s_max
        self._rounds = rounds
        self._grace_s = grace_s
        self._pauses = pauses or Backoff(PAUSE_S_FIRST, PAUSE_S_MAX, random.random)
        self._failure: ChainUnavailable | None = None
        self._again_at = 0.0
        self._worker: Worker | None = None
        self._closed = False

    @property
    def url(self) -> str:
        """The URL of the node in use, or of the next one to try."""
        return self._nodes.current

    def is_unreachable(self) -> bool:
        """Return whether the last call failed at all nodes, or none of them accepts a connection."""
        return self._failure is not None or self._nodes.are_silent()

    async def call(
        self, work: Callable[[Node], Result], *, limit_s: float | None = WORK_S_MAX, repeat: bool = True
    ) -> Result:
        """Run a blocking function with a connected node on the worker thread, and return its result.

        Cancelling a running job aborts the connection, which is the only way to interrupt it.

        Args:
            work: the function. Its exceptions propagate, except `NodeFailed`.
            limit_s: the timeout per node, excluding connecting; `None` for work that ends by cancellation, such as a
                subscription.
            repeat: whether to retry on the next node after a failure midway. True for reads, false for transactions.

        Raises:
            ChainUnavailable: no node was usable, now or within the current backoff.
            NodeRefused: a node returned a JSON-RPC error.
        """
        self._refuse_during_pause()
        for _ in range(self._rounds * len(self._nodes.urls)):
            if self._closed:
                break
            worker = self._worker or self._start_worker()
            job = NodeJob(work, limit_s, repeat)
            worker.put(job)
            try:
                result: Result = await self._outcome(worker, job)
            except GivenUp:
                if job.begun and not repeat:
                    break
            except ChainUnavailable as failure:
                raise self._failed(failure) from None
            else:
                self._works_again()
                return result
        if self._closed:
            raise ChainUnavailable("the connection to the chain was closed")
        raise self._failed(
            ChainUnavailable(f"no node of the chain answers in time (the last was {shown_url(self.url)})")
        )

    async def close(self) -> None:
        """Abort the connection; running jobs fail with `ChainUnavailable`. Idempotent."""
        self._closed = True
        worker, self._worker = self._worker, None
        if worker is not None:
            worker.give_up()
            await asyncio.to_thread(worker.join, CLOSE_S_MAX)

    def _dial_node(self, url: str, open_s_max: float) -> Node:
        return Node(url, open_s_max=open_s_max, connecting=self._nodes.connecting)

    def _start_worker(self) -> Worker:
        self._worker = Worker(
            self._nodes,
            dial=self._dial,
            check=self._check,
            clock=self._clock,
            connect_s_max=self._connect_s_max,
            check_s_max=self._check_s_max,
            grace_s=self._grace_s,
            rounds=self._rounds,
        )
        return self._worker

    async def _outcome(self, worker: Worker, job: NodeJob) -> Result:
        waiting: asyncio.Future[Result] = asyncio.wrap_future(job.outcome)
        try:
            while not waiting.done():
                left_s = worker.deadline - self._clock()
                if left_s <= 0:
                    self._give_up(worker)  # all jobs of that thread, including this one, fail with `GivenUp`
                await asyncio.wait({waiting}, timeout=min(max(left_s, 0.0), self._grace_s))
            return waiting.result()
        except asyncio.CancelledError:
            if worker.doing(job):
                self._give_up(worker)
            waiting.cancel()
            raise

    def _give_up(self, worker: Worker) -> None:
        if worker is self._worker:
            self._worker = None
            event(_LOG, logging.DEBUG, "failing over from a node", node=shown_url(self.url))
            self._nodes.leave(self._nodes.current)
        worker.give_up()

    def _refuse_during_pause(self) -> None:
        if self._failure is not None and self._clock() < self._again_at:
            raise type(self._failure)(self._failure.detail)

    def _failed(self, failure: ChainUnavailable) -> ChainUnavailable:
        now = self._clock()
        if self._failure is None:
            event(_LOG, logging.WARNING, "the chain cannot be reached", reason=failure.detail)
        if now >= self._again_at:
            self._again_at = now + self._pauses.next_s()
        self._failure = failure
        return failure

    def _works_again(self) -> None:
        if self._failure is not None:
            event(_LOG, logging.INFO, "the chain answers again", node=shown_url(self.url))
        self._failure = None
        self._pauses.reset()
