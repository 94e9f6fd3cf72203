"""The temporary file in which a program keeps the bytes of readers that have paused."""

import errno
import logging
import os
import shutil
import tempfile
from typing import IO

from nacl.exceptions import CryptoError
from nacl.secret import SecretBox

from rmb_peer.connections.core import limits
from rmb_peer.connections.core.budget import Block

log = logging.getLogger(__name__)

_DIRECTORY = "/var/tmp"  # noqa: S108 - many systems keep /tmp in memory


class SpillFile:
    """A `Spill`. The file has no name, exists only while it holds a block, and its key is only in memory."""

    def __init__(self) -> None:
        self._directory = os.environ.get("TMPDIR") or _DIRECTORY
        self._cipher = SecretBox(os.urandom(SecretBox.KEY_SIZE))
        self._file: IO[bytes] | None = None
        self._free_offsets: list[int] = []
        self._blocks = self._writes = 0
        self._has_warned = False

    def put(self, data: bytes) -> Block | None:
        offset = self._free_offsets.pop() if self._free_offsets else self._blocks * limits.BLOCK_BYTES
        self._blocks += 1
        self._writes += 1
        sealed = self._cipher.encrypt(data, self._writes.to_bytes(SecretBox.NONCE_SIZE)).ciphertext
        block = Block(offset, len(sealed), self._writes)
        try:
            self._write(sealed, offset)
        except OSError as error:
            self.free(block)
            if not self._has_warned:
                log.warning(
                    "paused connections may slow down others, because their bytes cannot wait in %s (%s): "
                    "set TMPDIR to a writable directory with free space",
                    self._directory,
                    error.strerror,
                )
            self._has_warned = True
            return None
        return block

    def _write(self, sealed: bytes, offset: int) -> None:
        if shutil.disk_usage(self._directory).free < limits.DISK_FREE_BYTES:
            raise OSError(errno.ENOSPC, f"less than {limits.DISK_FREE_BYTES // 2**30} GiB is free")
        self._file = self._file or tempfile.TemporaryFile(buffering=0, dir=self._directory)  # noqa: SIM115
        if os.pwrite(self._file.fileno(), sealed, offset) < len(sealed):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def get(self, block: Block) -> bytes:
        assert self._file is not None
        sealed = os.pread(self._file.fileno(), block.size_bytes, block.offset)
        try:
            return self._cipher.decrypt(sealed, block.number.to_bytes(SecretBox.NONCE_SIZE))
        except CryptoError:
            raise OSError(errno.EIO, os.strerror(errno.EIO)) from None

    def free(self, block: Block) -> None:
        self._free_offsets.append(block.offset)
        self._blocks -= 1
        if not self._blocks and self._file is not None:
            self._file.close()
            self._file = None
            self._free_offsets = []
