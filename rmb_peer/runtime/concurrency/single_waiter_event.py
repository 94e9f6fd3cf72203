"""A memory-saving replacement for `asyncio.Event`, for cases where only one task waits.

The waiter queue of an `asyncio.Event` takes 800 bytes, and a relay holds several events for each session.
"""

import asyncio


class SingleWaiterEvent:
    """A smaller `asyncio.Event` that supports only one waiting task."""

    __slots__ = ("_is_set", "_loop", "_waiter")

    def __init__(self, rung: bool = False) -> None:
        """Create the event, already set if `rung` is true."""
        self._is_set = rung
        self._loop: asyncio.AbstractEventLoop | None = None
        self._waiter: asyncio.Future[None] | None = None

    def is_set(self) -> bool:
        """Return whether the event is set."""
        return self._is_set

    def set(self) -> None:
        """Set the event and wake the waiting task. `wait` returns immediately until `clear` is called."""
        self._is_set = True
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def clear(self) -> None:
        """Reset the event."""
        self._is_set = False

    async def wait(self) -> None:
        """Wait until the event is set.

        Raises:
            RuntimeError: another task is waiting already.
        """
        if self._is_set:
            return
        if self._waiter is not None:
            raise RuntimeError("another task is already waiting for this event")
        if self._loop is None:
            self._loop = asyncio.get_running_loop()  # a system call in Python 3.11
        self._waiter = self._loop.create_future()
        try:
            await self._waiter
        finally:
            self._waiter = None
