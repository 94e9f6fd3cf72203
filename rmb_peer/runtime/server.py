"""How a server runs: its event loop, its garbage collector, and the signals that stop it."""

import asyncio
import gc
from collections.abc import Callable
from functools import partial
from typing import Protocol, TypeVar

from rmb_peer.runtime.malloc_tuning import reuse_memory
from rmb_peer.runtime.service_manager import kept_alive
from rmb_peer.runtime.signals import watch_signals

GARBAGE_OBJECTS = 20_000
"""Objects made and kept that start a search for garbage. Estimate: a batch of envelopes makes some thousand."""


class Stoppable(Protocol):
    """A server that runs until it is told to stop."""

    async def run(self) -> None:
        """Serve until stopped."""
        ...

    def stop(self) -> None:
        """Ask to stop in order."""
        ...


S = TypeVar("S", bound=Stoppable)


def run_until_signalled(make: Callable[[], S], log_name: str, reload: Callable[[S], None] | None = None) -> None:
    """Build a server inside an event loop and run it until SIGINT or SIGTERM; a second signal ends it at once.

    Uses uvloop when it is installed.

    Args:
        make: builds the server; called inside the loop.
        log_name: whose log tells of signals.
        reload: has the server read its settings again, on SIGHUP; without it that does nothing.
    """

    async def serve() -> None:
        reuse_memory()
        server = make()
        collect_seldom()
        watch_signals(log_name, server.stop, None if reload is None else partial(reload, server))
        async with kept_alive():
            await server.run()

    with asyncio.Runner(loop_factory=event_loop_factory()) as runner:
        runner.run(serve())


def event_loop_factory() -> Callable[[], asyncio.AbstractEventLoop] | None:
    """uvloop where it is installed: it carries more messages, and is never required."""
    try:
        import uvloop
    except ImportError:
        return None
    factory: Callable[[], asyncio.AbstractEventLoop] = uvloop.new_event_loop
    return factory


def collect_seldom() -> None:
    """Look for garbage in cycles less often, and not among what is there now: to be called when a server has started.

    Messages make none, but 700 of the objects that they are carried in start a search, and every hundredth of those
    goes through all there is.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(GARBAGE_OBJECTS, 20, 50)
