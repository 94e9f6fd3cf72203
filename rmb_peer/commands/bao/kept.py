"""The copy that `bao repair` keeps of bytes that it overwrites or cuts off.

An outdated outboard of this file looks like the intact one of another file, and a ruined one like any other data.
Edited content looks like damaged content.
"""

import os
import secrets
import stat
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path

from rmb_peer.bao.files.reading import FileBytes
from rmb_peer.commands.bao.common import PIECE_BYTES, PROG
from rmb_peer.commands.shared.command_line import complain
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.files.directory_owner import open_output
from rmb_peer.runtime.files.disk_sync import sync_file


class KeptFile(FileBytes):
    """A file that can copy parts of itself before the first change that drops one of its bytes."""

    _doubted_bytes = 0
    _spans: tuple[tuple[int, int], ...] = ()
    _notice = ""

    def doubt(self, spans: Iterable[tuple[int, int]], notice: str) -> None:
        """Keep these spans (offset, length) if bytes are going to be dropped, unless they are blank.

        `notice` is printed between the names of the file and of the copy.
        """
        self._spans = tuple(spans)
        self._notice = notice
        if any(piece.strip(b"\x00\xff") for _, piece in self._pieces(self.size)):
            self._doubted_bytes = self.size

    def write_at(self, offset: int, data: bytes) -> None:
        if offset < self._doubted_bytes and not data.startswith(
            self.read_at(offset, min(len(data), self._doubted_bytes - offset))
        ):
            self._keep_and_report()
        super().write_at(offset, data)

    def resize(self, size: int) -> None:
        if size < self._doubted_bytes:
            self._keep_and_report()
        super().resize(size)

    def _keep_and_report(self) -> None:
        complain(PROG, printable(f"{self.path} {self._notice} {self._keep()}"))
        self._doubted_bytes = 0

    def _keep(self) -> Path:
        suffix = f".before-repair-{secrets.token_hex(4)}"
        try:
            return self._copy_to(Path(f"{self.path}{suffix}"), stat.S_IMODE(self.path.stat().st_mode) & 0o666)
        except OSError:  # a repair needs no right to the directory, and no free space in it
            return self._copy_to(Path(tempfile.gettempdir(), f"bao{suffix}"), 0o600)

    def _copy_to(self, path: Path, mode: int) -> Path:
        descriptor = open_output(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
        try:
            with os.fdopen(descriptor, "wb") as copy:
                for offset, piece in self._pieces(self._doubted_bytes):
                    copy.seek(offset)
                    copy.write(piece)
                copy.flush()
                sync_file(descriptor)
        except BaseException:
            path.unlink()
            raise
        return path

    def _pieces(self, size: int) -> Iterator[tuple[int, bytes]]:
        for start, length in self._spans:
            end = min(start + length, size)
            for offset in range(start, end, PIECE_BYTES):
                yield offset, self.read_at(offset, min(PIECE_BYTES, end - offset))
