"""A thread that subscribes to new tfchain blocks and reports twin changes.

A subscription occupies its connection (spec tfchain 11), so the follower has its own. `head_tracker` decides how to
handle each new block; this module has the thread, the node I/O, reconnection, and the callbacks into the event loop.
"""

import asyncio
import contextlib
import logging
import random
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any, Literal, Protocol

from rmb_peer.protocol.backoff import Backoff
from rmb_peer.registry.tfchain.block_events import EventReader, EventsMissing, EventsUnreadable, TwinEvent
from rmb_peer.registry.tfchain.connection import CONNECT_S_MAX, accept_any, dial_node
from rmb_peer.registry.tfchain.errors import NodeFailed, NodeRefused
from rmb_peer.registry.tfchain.head_tracker import Decision, FetchHeader, Flush, HeadTracker, Replay
from rmb_peer.registry.tfchain.header import BadHeader, Header, read_header
from rmb_peer.registry.tfchain.node import Node
from rmb_peer.registry.tfchain.urls import shown_url
from rmb_peer.registry.tfchain.worker import Check, Dial, Nodes
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.network.failures import unexpected

ANSWER_S_MAX = 10.0
"""Timeout in seconds for the queries to a chain node about one block; the same as the timeout for looking up a twin."""

PAUSE_S_FIRST = 1.0
PAUSE_S_MAX = 6.0
"""First and maximum seconds of the exponential backoff between attempts to reconnect to a blockchain node.

The values are those of the Rust relay (spec rmb 7.5).
"""

CLOSE_S_MAX = 2.0
"""Seconds that `stop` waits for the exit of the thread that receives new blocks."""

_LOG = get_logger("chain")

Stage = Literal["decode", "cache_set"]


class ChainListener(Protocol):
    """The callbacks through which a `ChainFollower`, a thread that watches new blocks, reports changed twins.

    They are called in the event loop, in block order.
    """

    def twin_changed(self, news: TwinEvent) -> None:
        """Handle the creation or update of a twin on the chain's main branch. `news` holds the twin's new record."""
        ...

    def twins_doubtful(self, twins: frozenset[int]) -> None:
        """Invalidate these cached twins, because a chain reorganisation removed the blocks that changed them."""
        ...

    def all_doubtful(self) -> None:
        """Invalidate all cached twins, because changes may have been missed."""
        ...

    def block_done(self, number: int) -> None:
        """Record that block `number` is done. All twin changes up to and including that block have been reported."""
        ...

    def failed(self, stage: Stage) -> None:
        """Record that a block's events could not be processed. `stage` names the failed step, such as `decode`."""
        ...

    def reconnecting(self, now: bool) -> None:
        """Record whether the follower is currently reconnecting to a chain node.

        It is called with true for each reconnect attempt, and with false once connected.
        """
        ...


class ChainFollower:
    """A thread that subscribes to new blocks and reports twin changes to a listener. It can be started only once."""

    def __init__(
        self,
        urls: Sequence[str],
        listener: ChainListener,
        *,
        following: HeadTracker,
        check: Check = accept_any,
        dial: Dial = dial_node,
        connect_s_max: float = CONNECT_S_MAX,
        pauses: Backoff | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Set up a thread that watches new blocks for twin changes; it connects after `start`.

        Args:
            urls: nodes of one chain, in order of preference.
            listener: receives the changes.
            following: remembers the processed blocks, and decides which blocks to read when a new block is announced.
            check: validates a newly connected node; raises `NodeFailed` to reject it.
            dial: connects to a URL within a timeout.
            connect_s_max: the timeout of one connection attempt.
            pauses: the reconnect backoff.
            clock: returns monotonic seconds.
        """
        self._nodes = Nodes.of(urls)
        self._listener = listener
        self._following = following
        self._check = check
        self._dial = dial
        self._connect_s_max = connect_s_max
        self._pauses = pauses or Backoff(PAUSE_S_FIRST, PAUSE_S_MAX, random.random)
        self._clock = clock
        self._stopping = threading.Event()
        self._lock = threading.Lock()
        self._node: Node | None = None
        self._warned = False
        self._progress = False
        self._lost = False
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread = threading.Thread(target=self._run, name="tfchain follower", daemon=True)

    def start(self) -> None:
        """Start the thread that watches new blocks.

        Call this in the event loop that is to run the listener's callbacks.
        """
        self._loop = asyncio.get_running_loop()
        self._thread.start()

    async def stop(self) -> None:
        """Stop the thread that watches new blocks. No twin changes are reported afterwards."""
        with self._lock:
            self._stopping.set()
            node = self._node
        if node is not None:
            node.abort()
        await asyncio.to_thread(self._thread.join, CLOSE_S_MAX)

    # --- everything below runs on the thread --------------------------------------------------------------------------

    def _run(self) -> None:
        while not self._stopping.is_set():
            url = self._nodes.current
            self._progress = False
            try:
                self._follow_node(url)
            except Exception as failure:  # noqa: BLE001  # nothing would start this thread again
                if self._stopping.is_set():
                    return
                self._nodes.leave(url)
                self._report_disconnected(url, failure)
            if self._progress:
                self._pauses.reset()
            self._stopping.wait(self._pauses.next_s())

    def _follow_node(self, url: str) -> None:
        node = self._connect(url)
        try:
            with self._lock:
                self._node = node
            if not self._stopping.is_set():
                self._follow(node)
        finally:
            with self._lock:
                self._node = None
            node.close()

    def _connect(self, url: str) -> Node:
        started = self._clock()
        node = self._dial(url, self._connect_s_max)
        try:
            node.limit(max(self._connect_s_max - (self._clock() - started), 0.0))
            self._check(node)
        except BaseException:
            node.close()
            raise
        return node

    def _follow(self, node: Node) -> None:
        following = self._following
        reader = EventReader(node)

        def on_update(value: Any, _subscription: str) -> Literal[True] | None:
            if self._stopping.is_set() or self._nodes.current != node.url:
                return True
            self._execute(node, reader, following.on_head(_header(value)))
            self._report_connected(node)
            self._wait(node)
            return None

        following.connected()
        self._wait(node)
        try:
            node.subscribe("chain_subscribeNewHeads", [], on_update)
        except NodeFailed as failure:
            if following.patience_s() <= 0:
                raise NodeFailed("no new block for too long") from failure
            raise

    def _wait(self, node: Node) -> None:
        node.limit(max(self._following.patience_s(), 0.0))

    def _execute(self, node: Node, reader: EventReader, decision: Decision) -> None:
        while not self._stopping.is_set():
            node.limit(ANSWER_S_MAX)
            if isinstance(decision, FetchHeader):
                decision = self._fetch_header(node, decision.hash)
            elif isinstance(decision, Replay):
                if decision.forget:
                    self._notify(self._listener.twins_doubtful, decision.forget)
                rest = self._replay(node, reader, decision.blocks)
                if rest is None:
                    return
                decision = rest
            else:
                if isinstance(decision, Flush):
                    self._flush(decision)
                return

    def _fetch_header(self, node: Node, block_hash: str) -> Decision:
        try:
            value = node.request("chain_getHeader", block_hash)
        except NodeRefused:
            value = None
        return self._following.on_missing() if value is None else self._following.on_header(_header(value))

    def _replay(self, node: Node, reader: EventReader, blocks: Sequence[Header]) -> Decision | None:
        for block in blocks:
            if self._stopping.is_set():
                return None
            node.limit(ANSWER_S_MAX)
            try:
                news = reader.read(block)
            except EventsMissing:
                return self._following.on_missing()
            except EventsUnreadable as error:
                event(_LOG, logging.WARNING, "events cannot be read", block=block.number, reason=str(error))
                self._notify(self._listener.failed, "decode")
                return self._following.on_unreadable()
            for one in news:
                self._notify(self._listener.twin_changed, one)
            self._following.on_replayed(block, frozenset(one.twin.id for one in news))
            self._done(block)
        return None

    def _flush(self, decision: Flush) -> None:
        event(_LOG, logging.INFO, "cached twins may be stale", reason=decision.reason, block=decision.at.number)
        self._notify(self._listener.all_doubtful)
        self._done(decision.at)

    def _done(self, block: Header) -> None:
        self._progress = True
        self._notify(self._listener.block_done, block.number)

    def _report_disconnected(self, url: str, failure: Exception) -> None:
        level = logging.DEBUG if self._warned and not self._progress else logging.WARNING
        reason = str(failure) if isinstance(failure, NodeFailed | NodeRefused) else unexpected(failure)
        event(_LOG, level, "the chain cannot be followed", node=shown_url(url), reason=reason)
        self._warned = self._lost = True
        self._notify(self._listener.reconnecting, True)

    def _report_connected(self, node: Node) -> None:
        if self._lost:
            self._lost = False
            self._notify(self._listener.reconnecting, False)
        if self._warned and self._progress:
            self._warned = False
            event(_LOG, logging.INFO, "the chain is followed again", node=shown_url(node.url))

    def _notify(self, listener: Callable[..., None], *news: Any) -> None:
        """From the thread that watches new blocks, schedule the call `listener(*news)` in the event loop, in order."""
        assert self._loop is not None
        with self._lock:
            if not self._stopping.is_set():
                with contextlib.suppress(RuntimeError):  # the loop was closed without `stop`
                    self._loop.call_soon_threadsafe(self._deliver, listener, news)

    def _deliver(self, listener: Callable[..., None], news: tuple[Any, ...]) -> None:
        if not self._stopping.is_set():
            listener(*news)


def _header(value: Any) -> Header:
    try:
        return read_header(value)
    except BadHeader as error:
        raise NodeFailed(f"it sent a header that cannot be used: {error}") from None
