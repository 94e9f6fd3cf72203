"""A worker thread that runs queued calls to a tfchain (blockchain) node, over one connection at a time.

It fails over to the next URL when a node fails. The thread's creator must watch `deadline`, the time by which the
current step should finish, and abandon a stuck thread with `give_up`, because a thread cannot be killed.
"""

import contextlib
import math
import queue
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, InvalidStateError
from dataclasses import dataclass, field
from typing import Any

from rmb_peer.registry.tfchain.errors import NodeDeclined, NodeFailed, NodeRefused, unavailable
from rmb_peer.registry.tfchain.node import Node

SILENT_S = 5.0
"""Seconds after which a node that has not accepted a connection counts as unreachable, although the attempt goes on.

It is well below the 10 s for which a message or a sign-in waits for a record.
"""

Dial = Callable[[str, float], Node]
Check = Callable[[Node], None]


class GivenUp(Exception):
    """A call to a tfchain node did not finish because its thread was abandoned, for example as stuck.

    A new thread may retry it.
    """


@dataclass(slots=True, eq=False)
class NodeJob:
    """A function to run on the worker thread with a connected node, and its result.

    Attributes:
        work: the function.
        limit_s: its timeout; `None` for no timeout.
        repeat: whether it may be restarted on another node.
        outcome: its result or exception; `GivenUp` if the thread was abandoned.
        begun: whether it has started.
    """

    work: Callable[[Node], Any]
    limit_s: float | None
    repeat: bool
    outcome: "Future[Any]" = field(default_factory=Future)
    begun: bool = False


class Nodes(tuple[str, ...]):
    """The URLs of the chain nodes and which one is in use, for round-robin failover.

    It is thread-safe, and all connections that get it as their list of URLs use the same node.

    Attributes:
        urls: all URLs, in order of preference.
    """

    def __new__(cls, urls: Sequence[str]) -> "Nodes":
        return super().__new__(cls, urls)

    def __init__(self, urls: Sequence[str]) -> None:
        self.urls = tuple(urls)
        self._position = 0
        self._tried_since: dict[str, float] = {}
        self._lock = threading.Lock()

    @classmethod
    def of(cls, urls: Sequence[str]) -> "Nodes":
        """Return `urls` itself if it is a shared choice of node, and otherwise a new one."""
        return urls if isinstance(urls, Nodes) else cls(urls)

    @property
    def current(self) -> str:
        """The URL of the chain node that is in use, or that the next connection attempt will try."""
        return self.urls[self._position]

    def choose(self, url: str) -> None:
        """Use the node at `url` from now on."""
        with self._lock:
            self._position = self.urls.index(url)

    @contextlib.contextmanager
    def connecting(self, url: str) -> Iterator[None]:
        """Record an attempt to open a socket to `url`. A success clears the failures of all nodes."""
        self._tried_since.setdefault(url, time.monotonic())
        yield
        self._tried_since.clear()

    def are_silent(self) -> bool:
        """Return whether every node has been tried for `SILENT_S`, and none has accepted a connection."""
        return all(time.monotonic() - self._tried_since.get(url, math.inf) >= SILENT_S for url in self.urls)

    def leave(self, url: str) -> None:
        """Fail over from the tfchain node at `url` to the next one in the list.

        Do nothing if `url` is no longer in use.
        """
        with self._lock:
            if self.current == url:
                self._position = (self._position + 1) % len(self.urls)


class Worker:
    """A thread that runs queued functions with a connection to a blockchain node, failing over to other nodes.

    Attributes:
        deadline: the time by which the thread must finish connecting, validating the node or running the current
            function; infinite while idle or if the function has no timeout.
    """

    def __init__(
        self,
        nodes: Nodes,
        *,
        dial: Dial,
        check: Check,
        clock: Callable[[], float] = time.monotonic,
        connect_s_max: float,
        check_s_max: float,
        grace_s: float,
        rounds: int,
    ) -> None:
        """Start the thread that runs queued calls to a tfchain node.

        Args:
            nodes: the URLs of the nodes to try.
            dial: connects to a URL within `connect_s_max` seconds.
            check: validates a newly connected node within `check_s_max` seconds.
            clock: returns monotonic seconds.
            connect_s_max, check_s_max: the timeouts of `dial` and `check`.
            grace_s: how long the thread may overrun a timeout before it is abandoned.
            rounds: the number of passes over the URLs.
        """
        self.deadline = math.inf
        self._nodes = nodes
        self._dial = dial
        self._check = check
        self._clock = clock
        self._connect_s_max = connect_s_max
        self._check_s_max = check_s_max
        self._grace_s = grace_s
        self._attempts = rounds * len(nodes.urls)
        self._queue: queue.SimpleQueue[NodeJob | None] = queue.SimpleQueue()
        self._unfinished: dict[NodeJob, None] = {}
        self._lock = threading.Lock()
        self._node: Node | None = None
        self._doing: NodeJob | None = None
        self._given_up = False
        self._thread = threading.Thread(target=self._run, name="tfchain", daemon=True)
        self._thread.start()

    def put(self, job: NodeJob) -> None:
        """Queue a function (`job`) that the worker thread will call with its connection to a tfchain node."""
        with self._lock:
            self._unfinished[job] = None
        self._queue.put(job)

    def doing(self, job: NodeJob) -> bool:
        """Return whether this worker's thread is running `job` now."""
        return self._doing is job

    def give_up(self) -> None:
        """Abandon this worker's thread, and abort its connection to the chain node.

        Unfinished jobs fail with `GivenUp`. The call never blocks.
        """
        with self._lock:
            self._given_up = True
            jobs = list(self._unfinished)
            self._unfinished = {}
            node = self._node if self._doing is not None else None
        self._queue.put(None)
        for job in jobs:
            if not job.outcome.cancelled():
                with contextlib.suppress(InvalidStateError):  # the job has just finished
                    job.outcome.set_exception(GivenUp())
        if node is not None:  # last, or the thread could report the abort as a failure of the node
            node.abort()

    def join(self, seconds: float) -> None:
        """Wait up to `seconds` for this worker's thread to exit. Call `give_up` first."""
        self._thread.join(seconds)

    def _run(self) -> None:
        while (job := self._queue.get()) is not None and not self._given_up:
            if job.outcome.set_running_or_notify_cancel():
                self._doing = job
                self._finish(job)
                self._doing = None
                self.deadline = math.inf
            with self._lock:
                self._unfinished.pop(job, None)
        self._disconnect()

    def _finish(self, job: NodeJob) -> None:
        try:
            result = self._perform(job)
        except BaseException as error:  # noqa: BLE001 - passed to the caller of the job
            with contextlib.suppress(InvalidStateError):  # abandoned meanwhile: no caller waits
                job.outcome.set_exception(error)
        else:
            with contextlib.suppress(InvalidStateError):
                job.outcome.set_result(result)

    def _perform(self, job: NodeJob) -> Any:
        failures: dict[str, NodeFailed] = {}
        for _ in range(self._attempts):
            url = self._nodes.current
            if self._node is not None and self._node.url != url:
                self._disconnect()
            try:
                node = self._node or self._connect(url)
                job.begun = True
                node.limit(job.limit_s)
                self.deadline = math.inf if job.limit_s is None else self._clock() + job.limit_s + self._grace_s
                return job.work(node)
            except NodeFailed as failure:
                failures[url] = failure
                if self._given_up:
                    break
                self._disconnect()
                self._nodes.leave(url)
                job.begun &= not isinstance(failure, NodeDeclined)
                if job.begun and not job.repeat:
                    break
        raise unavailable(list(failures.items()))

    def _connect(self, url: str) -> Node:
        self.deadline = self._clock() + self._connect_s_max + self._grace_s
        try:
            node = self._dial(url, self._connect_s_max)
        except NodeRefused as error:
            raise NodeFailed(f"it refuses to answer: {error}") from None
        try:
            self.deadline = self._clock() + self._check_s_max + self._grace_s
            node.limit(self._check_s_max)
            self._check(node)
        except BaseException:
            node.close()
            raise
        with self._lock:
            self._node = node
        return node

    def _disconnect(self) -> None:
        with self._lock:
            node, self._node = self._node, None
        if node is not None:
            node.close()
