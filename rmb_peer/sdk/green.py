"""What the SDK needs in a program that gevent or eventlet has patched, where "threads" are greenlets.

asyncio keeps its running loop per system thread. In a greenlet, the loop would be visible to the whole program: a
second one could not start, and Django would reject every query. So the loop gets a real thread. Green locks and queues
cannot be shared with that thread, so it wakes its callers through a socket.
"""

import _socket
import asyncio
import os
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cache
from importlib import import_module
from queue import Empty
from typing import Any, Generic, TypeVar

T = TypeVar("T")

HALT_S_MAX = 5.0


@dataclass(frozen=True, slots=True)
class Library:
    """The parts of gevent or eventlet that are used here. All are cooperative except the two `real_` functions."""

    spawn: Callable[..., object]
    semaphore: Callable[[int], Any]
    socket: Callable[..., Any]
    selector: Callable[[], Any]
    real_thread: Callable[..., object]
    real_lock: Callable[[], Any]


def patched_by() -> Library | None:
    """Return the library that has patched this program's threads or sockets, if any."""
    if (monkey := sys.modules.get("gevent.monkey")) and any(map(monkey.is_module_patched, ("threading", "socket"))):
        return _gevent()
    if (patcher := sys.modules.get("eventlet.patcher")) and any(map(patcher.is_monkey_patched, ("thread", "socket"))):
        return _eventlet()
    return None


def is_first_greenlet() -> bool:
    """Return whether the caller is the greenlet with which its thread began, in a patched program."""
    return patched_by() is not None and import_module("greenlet").getcurrent().parent is None


@contextmanager
def private_loop() -> Iterator[None]:
    """Hide the event loop that this greenlet runs in the block from the other greenlets of its thread."""
    if patched_by() is None:
        yield
        return
    greenlet = import_module("greenlet")
    owner = greenlet.getcurrent()
    earlier = greenlet.gettrace()
    hidden: asyncio.AbstractEventLoop | None = None

    def on_switch(event: str, origin_and_target: tuple[object, object]) -> None:
        nonlocal hidden
        if origin_and_target.count(owner) == 1:
            shown, hidden = hidden, asyncio._get_running_loop()
            asyncio._set_running_loop(shown)
        if earlier is not None:
            earlier(event, origin_and_target)

    greenlet.settrace(on_switch)
    try:
        yield
    finally:
        greenlet.settrace(earlier)


@cache
def _gevent() -> Library:
    return Library(
        import_module("gevent").spawn,
        import_module("gevent.lock").Semaphore,
        import_module("gevent.socket").socket,
        import_module("gevent.selectors").GeventSelector,
        *import_module("gevent.monkey").get_original("_thread", ["start_new_thread", "allocate_lock"]),
    )


@cache
def _eventlet() -> Library:
    real = import_module("eventlet.patcher").original("_thread")
    hubs = import_module("eventlet.hubs")

    def selector() -> Any:
        hubs.use_hub(hubs.get_default_hub())  # for this thread only: eventlet's asyncio hub would be a second loop
        return import_module("eventlet.green.selectors").DefaultSelector()

    return Library(
        import_module("eventlet").spawn_n,
        import_module("eventlet.semaphore").Semaphore,
        import_module("eventlet.green.socket").socket,
        selector,
        real.start_new_thread,
        real.allocate_lock,
    )


class _Loop(asyncio.SelectorEventLoop):
    """An event loop that lets the other greenlets of its thread run, such as those of `store/watch.py`."""

    def __init__(self, library: Library) -> None:
        super().__init__(library.selector())
        self._library = library

    def run_in_executor(self, executor: Any, func: Callable[..., T], *args: Any) -> asyncio.Future[T]:  # type: ignore[override]
        """Look up host names in greenlets. An executor's threads would be joined at exit, from the wrong thread."""
        result: Future[T] = Future()

        def run() -> None:
            if result.set_running_or_notify_cancel():
                try:
                    result.set_result(func(*args))
                except Exception as error:  # noqa: BLE001 - raised where the future is awaited
                    result.set_exception(error)

        self._library.spawn(run)
        return asyncio.wrap_future(result, loop=self)


class SharedLoop:
    """The one event loop of all clients. It is never stopped, because they share the greenlets in its thread."""

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        self._lock: Any = None
        self.thread_id = 0

    def get(self, library: Library) -> asyncio.AbstractEventLoop:
        """Return the loop, which is started on first use."""
        lock = self._lock = self._lock or library.real_lock()
        with lock:
            if self._loop is None:
                self._loop = self._start(library)
            return self._loop

    def halt(self) -> None:
        """Block the loop's thread for good, before the interpreter exits.

        Python ends a thread that wakes up during its finalisation, which crashes the process if that is in a greenlet.
        """
        if self._loop is None or (library := patched_by()) is None:
            return
        halted = library.real_lock()
        never = library.real_lock()
        halted.acquire()
        never.acquire()

        def block() -> None:
            halted.release()
            never.acquire()

        self._loop.call_soon_threadsafe(block)
        halted.acquire(timeout=HALT_S_MAX)

    def forked(self) -> object:
        """Drop the inherited loop and sockets in a forked child, and return them; see `forks`."""
        inherited = self._loop, dict(_WAKERS)
        self._loop = self._lock = None
        _WAKERS.clear()
        return inherited

    def _start(self, library: Library) -> asyncio.AbstractEventLoop:
        made: list[_Loop | Exception] = []
        ready = library.real_lock()

        def run() -> None:
            try:
                self.thread_id = threading.get_native_id()
                made.append(loop := _Loop(library))  # here, because green sockets belong to the thread that makes them
            except Exception as error:  # noqa: BLE001 - raised in the caller's thread
                made.append(error)
                return
            finally:
                ready.release()
            loop.run_forever()

        ready.acquire()
        library.real_thread(run, ())
        ready.acquire()
        if isinstance(made[0], Exception):
            raise made[0]
        return made[0]


class _Waker:
    """A socket and a greenlet through which the loop's thread wakes the waiting greenlets of one other thread."""

    def __init__(self, library: Library) -> None:
        self.users = 0
        self._pid = os.getpid()
        self._due: deque[Any] = deque()
        reader, self._writer = _socket.socketpair()  # this module is never patched
        self._writer.setblocking(False)
        family = reader.family
        library.spawn(self._read, library.socket(family, _socket.SOCK_STREAM, 0, reader.detach()))

    def release(self, semaphore: Any) -> None:
        """Release a semaphore in the thread that it belongs to. For the loop's thread."""
        self._due.append(semaphore)
        with suppress(OSError):  # the socket is full of such bytes, or no greenlet waits any more
            self._writer.send(b"\0")

    def close(self) -> None:
        """End the greenlet. For the loop's thread, so that `release` cannot be using the socket."""
        with suppress(OSError):
            self._writer.shutdown(_socket.SHUT_WR)  # a forked child may have a copy
        self._writer.close()

    def _read(self, reader: Any) -> None:
        with reader:
            reader.settimeout(None)
            # A forked child has a copy of this greenlet, which must leave the bytes to its parent.
            while reader.recv(1, _socket.MSG_PEEK) and os.getpid() == self._pid:
                reader.recv(4096)
                while self._due:
                    self._due.popleft().release()


_WAKERS: dict[int, _Waker] = {}


class GreenQueue(Generic[T]):
    """A queue from the loop's thread to the greenlet that has created it, which must `close` it."""

    def __init__(self, library: Library, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._items: deque[T] = deque()
        self._arrived = library.semaphore(0)
        self._thread_id = threading.get_native_id()
        self._waker = _WAKERS[self._thread_id] = _WAKERS.get(self._thread_id) or _Waker(library)
        self._waker.users += 1

    def put(self, item: T) -> None:
        """Append an item."""
        self._items.append(item)
        self._waker.release(self._arrived)

    def get(self, timeout: float) -> T:
        """Return the next item, or raise `queue.Empty` after `timeout` seconds. Other greenlets run meanwhile."""
        while not self._items:
            if not self._arrived.acquire(timeout=timeout) and not self._items:
                raise Empty
        return self._items.popleft()

    def close(self) -> None:
        """Close the socket if no other greenlet of this thread waits."""
        self._waker.users -= 1
        if not self._waker.users and _WAKERS.get(self._thread_id) is self._waker:
            del _WAKERS[self._thread_id]
            try:
                self._loop.call_soon_threadsafe(self._waker.close)
            except RuntimeError:  # a loop from before the patching has been closed
                self._waker.close()
