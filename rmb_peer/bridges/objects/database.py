"""A small SQLite file with tables that one program uses."""

import sqlite3
import threading
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Literal

from rmb_peer.protocol.errors import OtherError


class Database:
    """One connection, which threads take in turn."""

    def __init__(self, path: Path, migrations: Sequence[str], sync: Literal["FULL", "NORMAL"]) -> None:
        """Open or make it.

        Args:
            path: of the file.
            migrations: the first one makes the tables of version 1, each further one the next version of them.
            sync: `FULL`: a change is on the disk when it is done; `NORMAL`: the newest ones may be gone after a power
                failure, all of them together.

        Raises:
            OtherError: the file is of a newer program, or none of ours.
        """
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._lock = threading.Lock()
        try:
            self._connection = sqlite3.connect(path, check_same_thread=False, isolation_level=None)
            self._connection.execute("PRAGMA journal_mode = WAL")
            self._connection.execute(f"PRAGMA synchronous = {sync}")
            self._connection.execute("PRAGMA recursive_triggers = ON")  # or a replaced row would not count as deleted
            (found,) = self._connection.execute("PRAGMA user_version").fetchone()
            if found > len(migrations):
                raise OtherError(f"{path} was written by a newer version of this program: use that one")
            for version, script in enumerate(migrations[found:], found + 1):
                self._connection.executescript(f"BEGIN; {script} PRAGMA user_version = {version}; COMMIT;")
        except sqlite3.Error as error:
            raise OtherError(f"{path} cannot be used ({error}): move it away to begin anew") from None

    @contextmanager
    def change(self) -> Iterator[sqlite3.Connection]:
        """Change several rows together, or none of them."""
        with self._lock:
            self._connection.execute("BEGIN IMMEDIATE")
            try:
                yield self._connection
            except BaseException:
                self._connection.execute("ROLLBACK")
                raise
            self._connection.execute("COMMIT")

    @contextmanager
    def look(self) -> Iterator[sqlite3.Connection]:
        """Read."""
        with self._lock:
            yield self._connection

    def copy_to(self, path: Path) -> None:
        """Write a consistent copy."""
        with self._lock, closing(sqlite3.connect(path)) as copy:
            self._connection.backup(copy)

    def close(self) -> None:
        """Close the file."""
        with self._lock:
            self._connection.close()
