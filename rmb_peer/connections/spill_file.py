"""The temporary file in which a program keeps the bytes of readers that have paused."""

import errno
import heapq
import logging
import os
import shutil
import tempfile
from contextlib import suppress
from typing import IO

from nacl.exceptions import CryptoError
from nacl.secret import SecretBox

from rmb_peer.connections.core import limits
from rmb_peer.connections.core.budget import Block

log = logging.getLogger(__name__)

_DIRECTORY = "/var/tmp"  # noqa: S108 - many systems keep /tmp in memory
_SLOTS_PER_BLOCK_MAX = 4
"""Blocks move to the front only in a file that is emptier than this, because each move is another write."""


class SpillFile:
    """A `Spill`. The file has no name, exists only while it holds a block, and its key is only in memory."""

    def __init__(self) -> None:
        self._directory = os.environ.get("TMPDIR") or _DIRECTORY
        self._cipher = SecretBox(os.urandom(SecretBox.KEY_SIZE))
        self._file: IO[bytes] | None = None
        self._slots: list[Block | None] = []
        self._slot_of: dict[Block, int] = {}
        self._free_slots: list[int] = []
        """A heap. It may include slots that have been cut off since."""
        self._writes = 0
        self._has_warned = False

    def put(self, data: bytes) -> Block | None:
        self._writes += 1
        sealed = self._cipher.encrypt(data, self._writes.to_bytes(SecretBox.NONCE_SIZE)).ciphertext
        block = Block(len(sealed), self._writes)
        if len(self._slot_of) == len(self._slots):
            self._free_slots = [len(self._slots)]
            self._slots.append(None)
        try:
            if shutil.disk_usage(self._directory).free < limits.DISK_FREE_BYTES:
                raise OSError(errno.ENOSPC, f"less than {limits.DISK_FREE_BYTES // 2**30} GiB is free")
            self._write(block, sealed)
        except OSError as error:
            self._shrink()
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

    def _write(self, block: Block, sealed: bytes) -> None:
        """Put a block into the first free slot. After an error, the slot is still free."""
        self._file = self._file or tempfile.TemporaryFile(buffering=0, dir=self._directory)  # noqa: SIM115
        if os.pwrite(self._file.fileno(), sealed, self._free_slots[0] * limits.BLOCK_BYTES) < len(sealed):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        slot = self._slot_of[block] = heapq.heappop(self._free_slots)
        self._slots[slot] = block

    def _read(self, block: Block) -> bytes:
        assert self._file is not None
        return os.pread(self._file.fileno(), block.size_bytes, self._slot_of[block] * limits.BLOCK_BYTES)

    def get(self, block: Block) -> bytes:
        try:
            return self._cipher.decrypt(self._read(block), block.number.to_bytes(SecretBox.NONCE_SIZE))
        except CryptoError:
            raise OSError(errno.EIO, os.strerror(errno.EIO)) from None

    def free(self, block: Block) -> None:
        slot = self._slot_of.pop(block)
        self._slots[slot] = None
        heapq.heappush(self._free_slots, slot)
        self._shrink()

    def _shrink(self) -> None:
        slots_before = len(self._slots)
        with suppress(OSError):  # the file only stays larger
            while len(self._slots) > _SLOTS_PER_BLOCK_MAX * len(self._slot_of):
                if (last := self._slots[-1]) is not None:
                    self._write(last, self._read(last))
                self._slots.pop()
            if self._file is not None and len(self._slots) < slots_before:
                self._file.truncate(len(self._slots) * limits.BLOCK_BYTES)
        if self._file is not None and not self._slots:
            self._file.close()
            self._file = None
