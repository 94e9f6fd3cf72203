"""The wait for a response's head, during which the service may send interim responses (RFC 9110, 15.2)."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Generic, TypeVar

from rmb_peer.http.messages import HttpResponse, encode_response
from rmb_peer.runtime.concurrency.tasks import end_tasks, is_set_within

UNSENT_MAX = 16
"""Number of interim responses that may wait for the caller. A further one replaces the oldest."""

_Final = TypeVar("_Final")


class PendingHead(Generic[_Final]):
    """Waits in a task of its own, so that the wait can outlast a worker. `aclose` must follow `start`.

    Attributes:
        offer: the id of a connection on which the caller accepts heads.
    """

    def __init__(self) -> None:
        self.offer: str | None = None
        self._unsent: deque[HttpResponse] = deque(maxlen=UNSENT_MAX)
        self._final: list[_Final] = []
        self._changed = asyncio.Event()

    def start(self, work: Callable[[], Awaitable[_Final]]) -> None:
        """Run `work` until it returns the final response."""

        async def run() -> None:
            try:
                self._final.append(await work())
            finally:
                self._changed.set()

        self._task = asyncio.create_task(run())

    def add(self, head: HttpResponse) -> None:
        """Keep an interim response for `interim`."""
        self._unsent.append(head)
        self._changed.set()

    async def is_next_within(self, timeout_s: float) -> bool:
        """Return whether the final response comes in this time, and without an interim one."""
        await is_set_within(self._changed, timeout_s)
        return self._task.done() and not self._unsent

    async def interim(self) -> AsyncIterator[bytes]:
        """Yield the encoded interim responses, until the final one is there."""
        while self._unsent or not self._task.done():
            if self._unsent:
                yield encode_response(self._unsent.popleft())
            else:
                self._changed.clear()
                await self._changed.wait()

    async def final(self) -> _Final:
        """Return the result of the work, once. It is not kept, because it may hold a part of the body."""
        await self._task
        return self._final.pop()

    async def aclose(self) -> None:
        """Stop waiting."""
        await end_tasks([self._task])
        if not self._task.cancelled():
            self._task.exception()  # otherwise asyncio logs one that nobody has awaited
