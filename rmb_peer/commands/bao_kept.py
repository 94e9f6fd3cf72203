"""The copy that `bao repair` keeps of a file that it overwrites, unless that file is proven to be the right outboard.

An outdated outboard of this file looks like the intact one of another file, and a ruined one like any other data.
"""

import os
import secrets
import stat
import tempfile
from collections.abc import Iterator
from pathlib import Path

from rmb_peer.bao.files.reading import FileBytes
from rmb_peer.commands.bao_common import PIECE_BYTES, PROG
from rmb_peer.commands.shared.command_line import complain
from rmb_peer.commands.shared.payload_text import printable
from rmb_peer.runtime.directory_owner import open_output
from rmb_peer.runtime.disk_sync import sync_file


class KeptOutboard(FileBytes):
    """An outboard that can copy itself before the first write that changes one of its bytes."""

    _doubted_bytes = 0

    def doubt(self) -> None:
        """Keep the present bytes if they are going to be overwritten, unless they are blank."""
        if any(piece.strip(b"\x00\xff") for piece in self._pieces(self.size)):
            self._doubted_bytes = self.size

    def write_at(self, offset: int, data: bytes) -> None:
        if offset < self._doubted_bytes and not data.startswith(
            self.read_at(offset, min(len(data), self._doubted_bytes - offset))
        ):
            text = f"{self.path} may have belonged to another file: its old bytes are kept in {self._keep()}"
            complain(PROG, printable(text))
            self._doubted_bytes = 0
        super().write_at(offset, data)

    def _keep(self) -> Path:
        suffix = f".before-repair-{secrets.token_hex(4)}"
        try:
            return self._copy_to(Path(f"{self.path}{suffix}"), stat.S_IMODE(self.path.stat().st_mode) & 0o666)
        except OSError:  # a repair needs no right to the directory, and no free space in it
            return self._copy_to(Path(tempfile.gettempdir(), f"outboard{suffix}"), 0o600)

    def _copy_to(self, path: Path, mode: int) -> Path:
        descriptor = open_output(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
        try:
            with os.fdopen(descriptor, "wb") as copy:
                copy.writelines(self._pieces(self._doubted_bytes))
                copy.flush()
                sync_file(descriptor)
        except BaseException:
            path.unlink()
            raise
        return path

    def _pieces(self, size: int) -> Iterator[bytes]:
        return (self.read_at(start, min(PIECE_BYTES, size - start)) for start in range(0, size, PIECE_BYTES))
