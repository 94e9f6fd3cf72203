"""Positional file I/O, and reading of streams in pieces."""

import os
from collections.abc import Iterator
from pathlib import Path
from types import TracebackType
from typing import BinaryIO, Self

from rmb_peer.runtime.files.directory_owner import open_output
from rmb_peer.runtime.files.disk_sync import sync_file


class ContentChanged(Exception):
    """Error raised when a file shrinks while it is being read."""


class FileBytes:
    """A regular file with positional reads and writes, which several threads can use at once.

    Args:
        path: the file's path.
        writable: whether `write_at` will be used.

    Raises:
        OSError: the file cannot be opened, or is not a regular file.
    """

    def __init__(self, path: Path, writable: bool = False) -> None:
        self.path = path
        self._file = open(path, "r+b", 0, opener=open_output) if writable else path.open("rb", 0)  # noqa: SIM115
        self._descriptor = self._file.fileno()

    @property
    def size(self) -> int:
        """The file's current size in bytes."""
        return os.fstat(self._descriptor).st_size

    def read_at(self, offset: int, length: int) -> bytes:
        """Read `length` bytes at an offset; fewer only at the end of the file.

        Raises:
            OSError: reading failed.
        """
        data = os.pread(self._descriptor, length, offset) if offset < _OFFSET_END else b""
        if len(data) in (0, length):
            return data
        pieces = [data]
        have = len(data)
        while have < length and (data := os.pread(self._descriptor, length - have, offset + have)):
            pieces.append(data)
            have += len(data)
        return b"".join(pieces)

    def read_exactly_at(self, offset: int, length: int) -> bytes:
        """Read exactly `length` bytes at an offset.

        Raises:
            ContentChanged: the file is too short.
            OSError: reading failed.
        """
        data = self.read_at(offset, length)
        if len(data) < length:
            raise ContentChanged(f"{self.path} became shorter while it was read")
        return data

    def write_at(self, offset: int, data: bytes) -> None:
        """Write all of `data` at an offset.

        Raises:
            OSError: writing failed.
        """
        view = memoryview(data)
        while view:
            written = os.pwrite(self._descriptor, view, offset)
            view = view[written:]
            offset = offset + written

    def resize(self, size: int) -> None:
        """Truncate the file to `size`, or extend it with zero bytes.

        Raises:
            OSError: resizing failed.
        """
        os.ftruncate(self._descriptor, size)

    def sync(self) -> None:
        """Flush written data to the disk (fsync).

        Raises:
            OSError: flushing failed.
        """
        sync_file(self._descriptor)

    def close(self) -> None:
        """Close the file."""
        self._file.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, tb: TracebackType | None) -> None:
        self.close()


_OFFSET_END = 2**63  # limit of the system's file offsets; a damaged header can claim more


def stream_pieces(stream: BinaryIO, piece_bytes: int) -> Iterator[bytes]:
    """Yield a stream in pieces of `piece_bytes`; only the last may be shorter.

    Raises:
        OSError: reading failed.
    """
    while piece := _read_fully(stream, piece_bytes):
        yield piece
        if len(piece) < piece_bytes:
            return


def _read_fully(stream: BinaryIO, length: int) -> bytes:
    pieces = []
    have = 0
    while have < length and (data := stream.read(length - have)):
        pieces.append(data)
        have += len(data)
    return pieces[0] if len(pieces) == 1 else b"".join(pieces)


def stream_as_it_comes(stream: BinaryIO, piece_bytes_max: int) -> Iterator[bytes]:
    """Yield a stream's data as soon as it arrives, in pieces of at most `piece_bytes_max`.

    Raises:
        OSError: reading failed.
    """
    read_some = getattr(stream, "read1", stream.read)
    while data := read_some(piece_bytes_max):
        yield data
