"""Replay protection across remaphore processes, using a file of recently handled messages.

In a shell loop each message is handled by a new process, so a cache in memory is not enough. The file is per user, and
keeps an entry for the few seconds in which the message could be replayed.

A message is a replay only if it was handled before this process subscribed. Receivers that run at the same time can
therefore all handle the same message.
"""

import fcntl
import os
import struct
from collections.abc import Callable
from pathlib import Path

from rmb_peer.runtime.files.directory_owner import as_owner

FILE_BYTES_MAX = 64 * 1024
"""Size above which the replay cache file is compacted by removing expired entries."""

_ENTRY = struct.Struct("<32sqq")  # message key, expiry time, time handled


def file_of_user() -> Path:
    """Return the path of this user's file of recently processed messages, which is used to detect replays.

    It is in the XDG runtime directory if that is set, else in the XDG state directory.

    Raises:
        OSError: neither is set, and there is no home directory.
    """
    running = os.environ.get("XDG_RUNTIME_DIR")
    if running:
        return Path(running) / "remaphore-seen"
    state = os.environ.get("XDG_STATE_HOME")
    home = Path("~").expanduser()
    if not state and not home.is_absolute():
        raise OSError("no home directory")
    return (Path(state) if state else home / ".local" / "state") / "remaphore" / "seen"


class ReplayCache:
    """A file that lists recently processed messages, so that a new receiver process can reject replays of them.

    All remaphore receivers of one OS user share the file.
    """

    def __init__(self, path: Callable[[], Path], tell: Callable[[str], None]) -> None:
        """Set up the replay cache. The file that stores it is opened only when needed.

        Args:
            path: returns the file's path; the file is created if needed.
            tell: called once with a warning if the file is unusable; the cache is then disabled.
        """
        self._path = path
        self._warn = tell
        self._broken = False

    def handled(self, key: bytes, before_ns: int, now_ns: int) -> bool:
        """Return whether the replay cache file shows that a receiver processed a message before the time `before_ns`.

        `key` is the message's deduplication key. Entries that have expired by `now_ns` are ignored.
        """

        def look(file: int) -> bool:
            return any(entry[0] == key and entry[2] < before_ns for entry in _entries(file, now_ns))

        return self._with_file(look)

    def note(self, key: bytes, until_ns: int, now_ns: int) -> None:
        """Record in the replay cache file that the message with the deduplication key `key` was processed at `now_ns`.

        The entry expires at `until_ns`.
        """

        def write(file: int) -> bool:
            size = os.fstat(file).st_size
            if size > FILE_BYTES_MAX or size % _ENTRY.size:  # too large, or a partial write
                kept = b"".join(_ENTRY.pack(*entry) for entry in _entries(file, now_ns))
                os.ftruncate(file, 0)
                os.write(file, kept)
            return os.write(file, _ENTRY.pack(key, until_ns, now_ns)) > 0

        self._with_file(write)

    def _with_file(self, work: Callable[[int], bool]) -> bool:
        """Open and lock the replay cache file, and return the result of calling `work` with its descriptor.

        Return false if the file is unusable.
        """
        if self._broken:
            return False
        try:
            path = self._path()
            with as_owner(path.parent):
                path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
            try:
                fcntl.flock(file, fcntl.LOCK_EX)
                return work(file)
            finally:
                os.close(file)
        except OSError as error:
            self._broken = True
            self._warn(f"replays are recognised within this run only: {error}")
            return False


def _entries(file: int, now_ns: int) -> list[tuple[bytes, int, int]]:
    """Read the unexpired entries of the file of recently handled messages.

    Each entry is (message key, expiry time of the entry, time of handling). The times are in nanoseconds.
    """
    data = os.pread(file, os.fstat(file).st_size, 0)
    whole = len(data) - len(data) % _ENTRY.size
    return [entry for entry in _ENTRY.iter_unpack(data[:whole]) if entry[1] >= now_ns]
