"""The files in `parts` that no message is waiting for. A resent or amended message continues with one of them."""

import threading
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from rmb_peer.durable.files.partial import Part, PartId


class KeptFiles:
    """Finds them by their last message or their content. Any thread may call it.

    Attributes:
        size_bytes: their total size, including those that are also in `in`.
    """

    def __init__(self, directory: Path) -> None:
        self.size_bytes = 0
        self._directory = directory
        self._by_message: dict[tuple[int, bytes], Part] = {}
        self._by_content: dict[PartId, Part] = {}
        self._changing = threading.RLock()

    def oldest_first(self) -> list[Part]:
        """Return all."""
        with self._changing:
            return list(self._by_message.values())

    def add(self, part: Part) -> None:
        """Keep a file. It reserves no room."""
        with self._changing:
            self.delete(filter(None, [self.of_message(part.id.source, part.id.uid)]))
            self._by_message[part.id.source, part.id.uid] = self._by_content[part.id.content] = part
            self.size_bytes += part.stored_bytes

    def of_message(self, source: int, uid: bytes) -> Part | None:
        """Return the file that a message has used last."""
        return self._by_message.get((source, uid))

    def with_content(self, one: PartId) -> Part | None:
        """Return a file of the same sender, size and hash."""
        return self._by_content.get(one.content)

    def remove(self, part: Part) -> bool:
        """Stop keeping a file, which stays on the disk. Return whether it was kept."""
        with self._changing:
            if self.of_message(part.id.source, part.id.uid) is not part:
                return False
            del self._by_message[part.id.source, part.id.uid]
            if self.with_content(part.id) is part:
                del self._by_content[part.id.content]
            self.size_bytes -= part.stored_bytes
            return True

    def delete(self, parts: Iterable[Part]) -> None:
        """Delete those of these files that are still kept. This blocks."""
        for part in filter(self.remove, parts):
            with suppress(OSError):  # the next start finds it again
                (self._directory / part.name).unlink()
