"""What earlier runs have handled: in a shell loop each message meets a new process with an empty memory.

A file of this user holds it for as long as a message can be played again, which is seconds. Other receivers that run at
the same time are to get the same message. So an entry counts only if it is older than our subscription: what we get
then has been played again.
"""

import fcntl
import os
import struct
from collections.abc import Callable
from pathlib import Path

FILE_BYTES_MAX = 64 * 1024
"""When the file is larger, what is too old to count is taken out."""

_ENTRY = struct.Struct("<32sqq")  # key of the message, until when it could be played again, when it was handled


def file_of_user() -> Path:
    """Where it is: the folder for running programs, or else that for their state (XDG Base Directory).

    Raises:
        OSError: there is none.
    """
    running = os.environ.get("XDG_RUNTIME_DIR")
    if running:
        return Path(running) / "remaphore-seen"
    state = os.environ.get("XDG_STATE_HOME")
    home = Path("~").expanduser()
    if not state and not home.is_absolute():
        raise OSError("no home folder")
    return (Path(state) if state else home / ".local" / "state") / "remaphore" / "seen"


class EarlierRuns:
    """The memory that the receivers of one user share."""

    def __init__(self, path: Callable[[], Path], tell: Callable[[str], None]) -> None:
        """Nothing is read before it is needed.

        Args:
            path: of the file, which is made if needed.
            tell: hears once if it cannot be used; then only this run is remembered.
        """
        self._path = path
        self._tell = tell
        self._broken = False

    def handled(self, key: bytes, before_ns: int, now_ns: int) -> bool:
        """Whether another run has handled a message before a certain moment."""

        def look(file: int) -> bool:
            return any(entry[0] == key and entry[2] < before_ns for entry in _entries(file, now_ns))

        return self._with_file(look)

    def note(self, key: bytes, until_ns: int, now_ns: int) -> None:
        """We handle this message now; it could be played again until then."""

        def write(file: int) -> bool:
            size = os.fstat(file).st_size
            if size > FILE_BYTES_MAX or size % _ENTRY.size:  # or a write was cut off
                kept = b"".join(_ENTRY.pack(*entry) for entry in _entries(file, now_ns))
                os.ftruncate(file, 0)
                os.write(file, kept)
            return os.write(file, _ENTRY.pack(key, until_ns, now_ns)) > 0

        self._with_file(write)

    def _with_file(self, work: Callable[[int], bool]) -> bool:
        """Do something with the file, locked; false when it cannot be used."""
        if self._broken:
            return False
        try:
            path = self._path()
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
            try:
                fcntl.flock(file, fcntl.LOCK_EX)
                return work(file)
            finally:
                os.close(file)
        except OSError as error:
            self._broken = True
            self._tell(f"replays are recognised within this run only: {error}")
            return False


def _entries(file: int, now_ns: int) -> list[tuple[bytes, int, int]]:
    """Those that still count."""
    data = os.pread(file, os.fstat(file).st_size, 0)
    whole = len(data) - len(data) % _ENTRY.size
    return [entry for entry in _ENTRY.iter_unpack(data[:whole]) if entry[1] >= now_ns]
