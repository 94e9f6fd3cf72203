"""Standard input and output of a member, FIFOs and files: lines in, agreed lines out."""

import asyncio
import logging
import os
import queue
import select
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from struct import Struct
from typing import Any

from rmb_peer.px.clients import Clients, Lines
from rmb_peer.px.core.state import CLUSTER_ID_BYTES, Era
from rmb_peer.px.forms import FORMS, LineSplitter
from rmb_peer.px.history import History
from rmb_peer.px.journal import NO_ROOM
from rmb_peer.px.settings import Settings
from rmb_peer.runtime.logs import event, get_logger

READ_BYTES = 1 << 16
AGAIN_S = 1.0
GATHER_S = 0.01
"""Pause of an output that has caught up: the way to its thread costs as much as a round of the agreement."""

PORTION_BYTES = 4 << 20
PRINTED = "printed"
_NOTE = Struct(f"<Q{CLUSTER_ID_BYTES}s")
"""The last number that was printed, and the last recovery that was told."""

Call = Callable[[Callable[[], Any]], "asyncio.Future[Any]"]
_log = get_logger("px")


class Pipes:
    """All inputs of a member and its output. A restart goes on behind what was printed."""

    def __init__(self, settings: Settings, clients: Clients, history: History) -> None:
        """Open them.

        Raises:
            ValueError, OSError: one cannot be used.
        """
        self._settings = settings
        self._history = history
        self._inputs = [(_open_input(way), Lines(clients)) for way in settings.inputs if way != "-" or sys.stdin]
        self._output = _open_output(settings.output)
        self._printed, self._told = read_note(settings.data)
        if settings.first:
            self._printed = settings.first - 1
        self._draining = False
        self._within_line: set[int] = set()
        self._moved = asyncio.Event()

    def printed(self) -> int:
        """The output needs nothing up to this number any more."""
        return self._printed if self._output is not None else self._history.last

    async def run(self) -> None:
        """Until cancelled; with `until_eof`, until all lines of the inputs are out."""
        async with asyncio.TaskGroup() as tasks:
            printing = tasks.create_task(self._print())
            await asyncio.gather(*(self._read(file, lines) for file, lines in self._inputs))
            await (self.drain() if self._settings.until_eof else asyncio.Event().wait())
            printing.cancel()

    async def drain(self) -> None:
        """Read no more, and wait until what was read is agreed and printed."""
        self._draining = True
        await self._until(lambda: not self._within_line)
        for _, lines in self._inputs:
            await lines.window.wait_below(1)
        last = self._history.last
        await self._until(lambda: self.printed() >= last)

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self._moved.clear()
            await self._moved.wait()

    async def _read(self, file: int, lines: Lines) -> None:
        bytes_max = self._settings.message_bytes_max
        splitter, chunk = LineSplitter(bytes_max), b"begin"
        with _thread("input") as call:
            while chunk:
                try:
                    chunk = await call(partial(self._read_some, file, splitter))
                except OSError as error:
                    event(_log, logging.WARNING, "an input cannot be read; the member goes on", reason=str(error))
                    chunk = b""
                whole = splitter.feed(chunk)
                fitting = [line for line in whole if len(line) <= bytes_max]
                if len(fitting) < len(whole):
                    event(
                        _log,
                        logging.WARNING,
                        f"a line of more than {bytes_max} bytes was left out",
                        lines=len(whole) - len(fitting),
                    )
                lines.add(fitting)
                if not splitter.is_within_line():
                    self._within_line.discard(file)
                    self._moved.set()
                await lines.window.wait_below()

    def _read_some(self, file: int, splitter: LineSplitter) -> bytes:
        """Draining ends behind a line feed: whoever reads this input next must not take half a line for one."""
        select.select([file], [], [])
        self._within_line.add(file)
        return os.read(file, int(splitter.is_within_line()) if self._draining else READ_BYTES)

    async def _print(self) -> None:
        if self._output is None:
            return
        form = FORMS[self._settings.format]
        try:
            with _thread("output") as call, (self._settings.data / PRINTED).open("r+b", buffering=0) as note:
                async for portion in self._history.follow(self._printed + 1, portion_bytes=PORTION_BYTES):
                    last = portion[-1]
                    if isinstance(last, Era) and last.cluster == self._told.hex():
                        continue
                    is_level = isinstance(last, Era) or last.last == self._history.last
                    await _write(call, self._output, form(portion))
                    if isinstance(last, Era):
                        self._told = bytes.fromhex(last.cluster)
                    else:
                        self._printed = last.last
                    os.pwrite(note.fileno(), _NOTE.pack(self._printed, self._told), 0)
                    self._moved.set()
                    if is_level:
                        await asyncio.sleep(GATHER_S)
        except OSError as error:
            event(_log, logging.WARNING, "nobody reads the output any more; the member goes on", reason=str(error))
            self._output = None
            self._moved.set()


def read_note(folder: Path, printed_max: int = sys.maxsize) -> tuple[int, bytes]:
    """How far the output is. The note is made if it is not there, and set back to `printed_max`."""
    file = os.open(folder / PRINTED, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        printed, told = _NOTE.unpack(os.read(file, _NOTE.size).ljust(_NOTE.size, b"\0"))
        os.pwrite(file, _NOTE.pack(min(printed, printed_max), told), 0)
        return min(printed, printed_max), told
    finally:
        os.close(file)


async def _write(call: Call, file: int, data: bytes) -> None:
    view = memoryview(data)
    if hasattr(os, "RWF_NOWAIT"):
        with suppress(OSError):  # it would block, or the system cannot tell; other errors come again
            view = view[os.pwritev(file, [view], -1, os.RWF_NOWAIT) :]
    while view:
        try:
            view = view[await call(partial(os.write, file, view)) :]
        except BlockingIOError:
            await call(partial(select.select, [], [file], []))
        except OSError as error:
            if error.errno not in NO_ROOM:
                raise
            await asyncio.sleep(AGAIN_S)


@contextmanager
def _thread(name: str) -> Iterator[Call]:
    """For calls that may block for ever: unlike an executor's, this thread does not keep the process from ending."""
    jobs: queue.SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None] = queue.SimpleQueue()

    def work() -> None:
        while (job := jobs.get()) is not None:
            function, result = job
            if result.set_running_or_notify_cancel():
                try:
                    result.set_result(function())
                except OSError as error:
                    result.set_exception(error)

    def call(function: Callable[[], Any]) -> "asyncio.Future[Any]":
        result: Future[Any] = Future()
        jobs.put((function, result))
        return asyncio.wrap_future(result)

    threading.Thread(target=work, name=name, daemon=True).start()
    try:
        yield call
    finally:
        jobs.put(None)


def _open_input(way: str) -> int:
    """Standard input, or a FIFO. That is opened for writing, too: so it does not end when its last writer has gone."""
    if way == "-":
        return sys.stdin.fileno()
    path = Path(way)
    if not path.exists():
        os.mkfifo(path, 0o600)
    if not path.is_fifo():
        raise ValueError(f"{path} is no FIFO; remove it, or choose another path")
    return os.open(path, os.O_RDWR)


def _open_output(way: str) -> int | None:
    """Standard output, or the end of a file; None where nobody reads."""
    if way == "-":
        return sys.stdout.fileno() if sys.stdout else None
    return os.open(way, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600) if way else None
