"""A file lock by which the next run of a `--durable` receiver waits for a command that has outlasted `-t`.

Without it, a cron job whose `-t` is shorter than its period could run two commands at once.
"""

import fcntl
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from rmb_peer.remaphore.diagnostics import StderrWriter
from rmb_peer.remaphore.replay_cache import file_of_user
from rmb_peer.runtime.directory_owner import as_owner


class Overtime:
    """The lock of all of a user's receivers on this machine that have the same `scope`."""

    def __init__(self, scope: bytes, notes: StderrWriter) -> None:
        self._name = f"remaphore-overtime-{scope.hex()}"
        self._notes = notes
        self._has_reported = False

    @contextmanager
    def held(self) -> Iterator[None]:
        """Hold the lock during the block. If its file is unusable, log that, and run the block without it."""
        with ExitStack() as stack:
            try:
                folder = file_of_user().parent
                with as_owner(folder):
                    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
                    file = os.open(folder / self._name, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
                stack.callback(os.close, file)
                fcntl.flock(file, fcntl.LOCK_SH)
            except OSError as error:
                self._notes.log(f"The next run will not wait for this command: {error}")
            yield

    def is_held(self) -> bool:
        """Return whether another run holds the lock, and log the first time that it does."""
        try:
            with os.fdopen(os.open(file_of_user().with_name(self._name), os.O_RDWR | os.O_NOFOLLOW), "rb") as file:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            if not self._has_reported:
                self._notes.log("Waiting for the command of an earlier run")
            self._has_reported = True
            return True
        except OSError:  # no run has needed the file, or `held` has reported why it is unusable
            pass
        return False
