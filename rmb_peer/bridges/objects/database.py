"""A thread-safe SQLite database with schema migrations."""

import fcntl
import os
import sqlite3
import threading
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Literal

from rmb_peer.protocol.errors import OtherError
from rmb_peer.runtime.files.output_files import make_directory


@contextmanager
def _locked(directory: Path) -> Iterator[None]:
    """Let one program at a time create or upgrade a database. A transaction cannot include the switch to WAL."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        with suppress(OSError):  # some network file systems cannot lock a directory
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


class Database:
    """A SQLite connection that threads share under a lock."""

    def __init__(self, path: Path, migrations: Sequence[str], sync: Literal["FULL", "NORMAL"]) -> None:
        """Open or create the database, and apply pending migrations.

        Args:
            path: the database file.
            migrations: SQL scripts; the first creates schema version 1, and each further one upgrades by one version.
            sync: `FULL` makes each commit durable; with `NORMAL` a power failure may roll back the latest commits.

        Raises:
            OtherError: the file was written by a newer release, or is not a usable database.
        """
        make_directory(path.parent)
        self._lock = threading.Lock()
        self._is_closed = False
        try:
            with _locked(path.parent):
                self._connection = sqlite3.connect(path, check_same_thread=False, isolation_level=None)
                self._prepare(path, migrations, sync)
        except sqlite3.Error as error:
            raise OtherError(f"{path} cannot be used ({error}): move it away to start from scratch") from None
        except OSError as error:
            raise OtherError(f"cannot lock {path.parent}: {error.strerror}") from None

    def _prepare(self, path: Path, migrations: Sequence[str], sync: str) -> None:
        self._connection.execute("PRAGMA journal_mode = WAL")
        self._connection.execute(f"PRAGMA synchronous = {sync}")
        self._connection.execute("PRAGMA recursive_triggers = ON")  # or a replaced row would not count as deleted
        (found,) = self._connection.execute("PRAGMA user_version").fetchone()
        if found > len(migrations):
            raise OtherError(f"{path} was written by a newer version of this program: use that one")
        for version, script in enumerate(migrations[found:], found + 1):
            self._connection.executescript(f"BEGIN; {script} PRAGMA user_version = {version}; COMMIT;")

    @contextmanager
    def change(self) -> Iterator[sqlite3.Connection]:
        """Run the block in a write transaction, which is rolled back on an exception."""
        with self.look():
            self._connection.execute("BEGIN IMMEDIATE")
            try:
                yield self._connection
            except BaseException:
                self._connection.execute("ROLLBACK")
                raise
            self._connection.execute("COMMIT")

    @contextmanager
    def look(self) -> Iterator[sqlite3.Connection]:
        """Give the `with` block exclusive use of the SQLite connection, for reading."""
        with self._lock:
            if self._is_closed:  # a peer's request can arrive until the relay link is closed
                raise OtherError("the bridge is stopping: try again later")
            yield self._connection

    def copy_to(self, path: Path) -> None:
        """Write a consistent copy of the database to `path`."""
        with self._lock, closing(sqlite3.connect(path)) as copy:
            self._connection.backup(copy)

    def close(self) -> None:
        """Close the SQLite connection."""
        with self._lock:
            self._is_closed = True
            self._connection.close()
