"""The client on Redis for programs without an event loop: the same calls, blocking.

    with SyncClient() as client:
        print(client.call(7, "calc.add", [1, 2]).json())

An event loop runs in a thread of its own; several threads may call at the same time.
"""

import asyncio
import threading
from collections.abc import Coroutine, Sequence
from concurrent.futures import CancelledError, Future
from typing import Any, Generic, Self, TypeVar, cast

from rmb_peer.sdk import forks
from rmb_peer.sdk.calls import TIMEOUT_S_DEFAULT, Answer, Call, Outcome
from rmb_peer.sdk.client import TAKE_BACK_S_MAX, Client
from rmb_peer.sdk.pending_calls import EMPTY, Progress

T = TypeVar("T")

CLOSED = "this client is closed"


class _Work(Generic[T]):
    """Something that runs in the event loop of another thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, T]) -> None:
        self._work = work
        self._ended = threading.Event()
        self._exit: BaseException | None = None
        self._future: Future[T | None] = asyncio.run_coroutine_threadsafe(self._run(), loop)

    def result(self) -> T:
        """Wait for it. Its errors are raised here."""
        try:
            result = self._future.result()
        except CancelledError:
            raise ValueError(CLOSED) from None
        except BaseException:
            if self._future.cancel():  # Ctrl-C: the request is taken back
                self._ended.wait(TAKE_BACK_S_MAX)
            raise
        if self._exit is not None:
            raise self._exit
        return cast(T, result)

    async def _run(self) -> T | None:
        try:
            return await self._work
        except (SystemExit, KeyboardInterrupt) as error:  # of `progress`: it would end the event loop
            self._exit = error
            return None
        finally:
            self._ended.set()


class SyncClient:
    """Asks twins. Use it as a context manager, or `close` it. Several threads and forked processes may share it."""

    def __init__(self, redis_url: str | None = None) -> None:
        """See `Client`.

        Raises:
            ValueError: it is no Redis URL.
        """
        self._client = Client(redis_url)
        self._closed = False
        self._lock = threading.RLock()  # a signal handler may call, too
        self._running: tuple[asyncio.AbstractEventLoop, threading.Thread] | None = None
        forks.watch(self)

    def __enter__(self) -> Self:
        """Use it."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close."""
        self.close()

    def call(
        self,
        twin: int,
        command: str,
        payload: object = EMPTY,
        *,
        timeout_s: float = TIMEOUT_S_DEFAULT,
        tag: str | None = None,
    ) -> Answer:
        """See `Client.call`, with the same arguments and errors."""
        return self._wait(self._client.call(twin, command, payload, timeout_s=timeout_s, tag=tag))

    def call_many(
        self, calls: Sequence[Call], *, timeout_s: float = TIMEOUT_S_DEFAULT, progress: Progress | None = None
    ) -> list[Outcome]:
        """See `Client.call_many`, with the same arguments and errors. `progress` is called in another thread."""
        return self._wait(self._client.call_many(calls, timeout_s=timeout_s, progress=progress))

    def close(self) -> None:
        """See `Client.close`. Closing twice is harmless."""
        with self._lock:
            self._closed = True
            running, self._running = self._running, None
        if running is not None:
            loop, thread = running
            _Work(loop, self._end()).result()
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            loop.close()

    def forked(self) -> object:
        """Begin anew in a child process, which has no other thread than the one that forked."""
        of_parent, self._running = self._running, None
        self._lock = threading.RLock()
        return of_parent

    def _wait(self, work: Coroutine[Any, Any, T]) -> T:
        with self._lock:
            if self._closed:
                work.close()
                raise ValueError(CLOSED)
            if self._running is None:
                loop = asyncio.new_event_loop()
                self._running = loop, threading.Thread(target=loop.run_forever, name="rmb-client", daemon=True)
                self._running[1].start()
            begun = _Work(self._running[0], work)
        return begun.result()

    async def _end(self) -> None:
        others = asyncio.all_tasks() - {asyncio.current_task()}  # calls of other threads, which would wait for ever
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)
        await self._client.close()
