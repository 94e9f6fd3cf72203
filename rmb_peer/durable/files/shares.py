"""Each destination's share of the sender's disk. `queue.lua` keeps the counts."""

from collections import Counter
from collections.abc import Mapping

from rmb_peer.durable import wire
from rmb_peer.durable.files.folder import Folder
from rmb_peer.protocol.errors import RmbError


class NoRoom(RmbError):
    """The disk has no room for a file now."""

    code = 429


class FileTooLarge(RmbError):
    """A file would exceed its destination's share even of the empty disk."""

    code = wire.FILE_TOO_LARGE


class Shares:
    """The room for the files of one batch of messages."""

    def __init__(self, folder: Folder, counts: Mapping[bytes, bytes], new_bytes: int) -> None:
        """`counts` is `keys.FILE_BYTES`. `new_bytes` is the size of the batch's files, which are already on disk."""
        self._used = Counter[str]()
        for field, size_bytes in counts.items():
            self._used[field.decode().partition(" ")[0]] += int(size_bytes)
        self._folder = folder
        self._all_bytes = self._used.total() + new_bytes + folder.kept.size_bytes
        self._share_bytes = folder.share_bytes(self._all_bytes)

    def lack(self, destination: str, size_bytes: int) -> str | None:
        """Return why a destination has no room for a file, and what to do."""
        if (used_bytes := self._used[destination]) + size_bytes <= self._share_bytes:
            return None
        advice = self._folder.advice_for(size_bytes, self._all_bytes)
        self._folder.troubles.note_lack("sending", advice or "see in `rmb-peer queues` which files wait, or free space")
        share = f"its files may take {self._share_bytes} bytes, half of the room on the disk, and have {used_bytes}"
        return advice or f"{share}; retry later"

    def take(self, destination: str, size_bytes: int) -> None:
        """Count an accepted file."""
        self._used[destination] += size_bytes
