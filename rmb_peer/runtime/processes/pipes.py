"""Connects the pipes of a subprocess to the event loop.

The loop's own pipe transports take several turns to connect. Those of uvloop also close their descriptor twice, and
another thread may have reused its number in between.
"""

import asyncio
import contextlib
import os
from collections.abc import Callable
from typing import IO

_CHUNK_BYTES = 65536  # the capacity of a pipe


class OutputPipe(asyncio.ReadTransport):
    """Passes what a program writes to `write`, and calls `on_end` once all writers have closed the pipe."""

    def __init__(self, file: IO[bytes], write: Callable[[bytes], object], on_end: Callable[[], object]) -> None:
        super().__init__()
        self.file = file
        self._write = write
        self._on_end = on_end
        self._loop = asyncio.get_running_loop()
        os.set_blocking(file.fileno(), False)
        self.resume_reading()

    def is_closing(self) -> bool:
        return self.file.closed

    def pause_reading(self) -> None:
        if not self.file.closed:
            self._loop.remove_reader(self.file.fileno())

    def resume_reading(self) -> None:
        if not self.file.closed:
            self._loop.add_reader(self.file.fileno(), self._read)

    def close(self) -> None:
        self.pause_reading()
        self.file.close()

    def _read(self) -> None:
        try:
            data = os.read(self.file.fileno(), _CHUNK_BYTES)
        except BlockingIOError:
            return
        if data:
            self._write(data)
        else:
            self.close()
            self._on_end()


class InputPipe:
    """Writes a payload as fast as the program reads it, and then closes the pipe."""

    def __init__(self, file: IO[bytes], payload: bytes) -> None:
        self._file = file
        self._rest = memoryview(payload)
        self._loop = asyncio.get_running_loop()
        os.set_blocking(file.fileno(), False)
        self._write()
        if not file.closed:
            self._loop.add_writer(file.fileno(), self._write)

    def close(self) -> None:
        """Drop what the program has not read."""
        if not self._file.closed:
            self._loop.remove_writer(self._file.fileno())
            self._file.close()

    def _write(self) -> None:
        try:
            with contextlib.suppress(BlockingIOError):
                self._rest = self._rest[os.write(self._file.fileno(), self._rest) :]
        except BrokenPipeError:  # a program need not read its input
            self.close()
        if not self._rest:
            self.close()
