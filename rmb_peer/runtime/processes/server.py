"""The main loop of a server: event loop choice, garbage collector tuning and shutdown on signals."""

import asyncio
import gc
import time
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager, nullcontext
from functools import partial
from typing import Protocol, TypeVar

from rmb_peer.runtime.processes.command import GARBAGE_OBJECTS
from rmb_peer.runtime.processes.malloc_tuning import reuse_memory, trim
from rmb_peer.runtime.processes.service_manager import kept_alive, report_ready
from rmb_peer.runtime.processes.signals import watch_signals

RELEASE_S = 120.0
"""Seconds between two returns of unused memory to the OS."""

RELEASE_SHARE_MAX = 0.0005
"""The share of time that they may take. A process with a large heap waits longer."""


class Stoppable(Protocol):
    """A server that runs until it is told to stop."""

    async def run(self) -> None:
        """Serve until stopped."""
        ...

    def stop(self) -> None:
        """Request a graceful shutdown."""
        ...


S = TypeVar("S", bound=Stoppable)


def run_until_signalled(
    make: Callable[[], S],
    log_name: str,
    reload: Callable[[S], object] | None = None,
    *,
    ready: Callable[[S], asyncio.Event] | None = None,
    abort: Callable[[S], None] | None = None,
    around: Callable[[S], AbstractAsyncContextManager[None]] = lambda _: nullcontext(),
) -> None:
    """Build a server inside an event loop and run it until SIGINT or SIGTERM; a second signal ends it at once.

    Uses uvloop when it is installed.

    Args:
        make: builds the server; called inside the loop.
        log_name: the logger for received signals.
        reload: reloads the server's settings on SIGHUP; if None, SIGHUP is ignored.
        ready: returns the event after which systemd is told that the server is ready, unless the server tells it.
        abort: called at a second signal instead of ending the process; the server must then return at once.
        around: returns a context in which the server runs.
    """

    async def serve() -> None:
        reuse_memory()
        server = make()
        collect_seldom()
        release_memory_later(asyncio.get_running_loop())
        watch_signals(
            log_name,
            server.stop,
            None if reload is None else partial(reload, server),
            hurry=None if abort is None else partial(abort, server),
        )
        reporting = None if ready is None else asyncio.create_task(report_ready(ready(server)))
        try:
            async with kept_alive(), around(server):
                await server.run()
        finally:
            if reporting is not None:
                reporting.cancel()

    with asyncio.Runner(loop_factory=event_loop_factory()) as runner:
        runner.run(serve())


def run_tuned(main: Coroutine[None, None, None]) -> None:
    """Run `main` in the fastest event loop, tuned as for a server. It must handle signals itself."""
    with asyncio.Runner(loop_factory=event_loop_factory()) as runner:
        reuse_memory()
        collect_seldom()
        release_memory_later(runner.get_loop())
        runner.run(main)


def event_loop_factory() -> Callable[[], asyncio.AbstractEventLoop] | None:
    """Return uvloop's faster event loop factory, or None if that optional package is not installed."""
    try:
        import uvloop
    except ImportError:
        return None
    factory: Callable[[], asyncio.AbstractEventLoop] = uvloop.new_event_loop
    return factory


def release_memory_later(loop: asyncio.AbstractEventLoop, delay_s: float = 0.0) -> None:
    """Collect all garbage and return free memory, at intervals. An idle process would otherwise never do so."""

    def release() -> None:
        started_s = time.thread_time()
        gc.collect()
        trim()
        release_memory_later(loop, (time.thread_time() - started_s) / RELEASE_SHARE_MAX)

    loop.call_later(max(delay_s, RELEASE_S), release)


def collect_seldom() -> None:
    """Exempt all existing objects from garbage collection (`gc.freeze`) and collect less often. Call after startup.

    Messages create no reference cycles, but by default every 700 allocations trigger a collection, and every hundredth
    collection scans all objects.
    """
    gc.collect(0)  # a full collection would scan every loaded module
    gc.freeze()
    gc.set_threshold(GARBAGE_OBJECTS, 20, 50)
