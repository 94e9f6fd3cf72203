"""The latest troubles with the disk of a site's files, as problems of its status."""

import errno
import shlex
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Literal

from rmb_peer.runtime.files.disk_room import FULL
from rmb_peer.runtime.problems import Problem, Severity

SHOWN_S = 120
"""Seconds for which a trouble counts. The sender of a waiting file tries again sooner."""

Work = Literal["sending", "receiving", "checking"]


class MissingDisk(OSError):
    """The directory that has had this site's files is not at its place."""

    def __init__(self, mark: Path) -> None:
        super().__init__(errno.ENODEV, "its disk is not mounted, or it was deleted", str(mark.parent))
        command = f"mkdir -p {shlex.quote(str(mark.parent))} && touch {shlex.quote(str(mark))}"
        self.advice = (
            f"mount it; files that are not delivered yet wait. Only if it is lost for good, run `{command}` "
            "as the gateway's user, give it its former group and mode, and restart; the waiting files then fail"
        )


class Troubles:
    """Has the latest lack of room and the latest error of each kind of work. Any thread may call it."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._lacks: dict[Work, tuple[float, Problem]] = {}
        self._errors: dict[Work, tuple[float, Problem]] = {}

    def note_lack(self, work: Work, remedy: str) -> None:
        """Note that a file has found no room."""
        fate = "wait at their senders" if work == "receiving" else "are rejected"
        cause = f"Files {fate}, because there is no room for them in {self._root}"
        self._lacks[work] = time.monotonic(), Problem("files_without_room", Severity.WARNING, cause, remedy)

    def note_error(self, work: Work, error: OSError) -> None:
        """Note that a call to the disk has failed."""
        if error.errno in FULL:
            self.note_lack(work, f"free some space, or raise its quota ({error.strerror})")
            return
        cause = f"Files cannot be stored in {self._root}: {error.strerror}"
        remedy = (
            "repair or mount its disk, or restore the directory, which needs hard links and the gateway as its owner"
        )
        if isinstance(error, MissingDisk):
            work, remedy = "checking", error.advice  # so that it ends with the disk's return
        self._errors[work] = time.monotonic(), Problem("files_failing", Severity.ERROR, cause, remedy)

    def end(self, work: Work) -> None:
        """Note that this work has succeeded."""
        self._errors.pop(work, None)
        if work == "receiving":  # a file that still waits is offered again within seconds; a rejected one is not
            self._lacks.pop(work, None)

    def has_error(self) -> bool:
        """Return whether an error is among the problems."""
        return any(one.severity is Severity.ERROR for one in self.problems())

    def problems(self) -> Iterator[Problem]:
        """Yield the present problems, each once."""
        noted = [*self._errors.values(), *self._lacks.values()]
        yield from dict.fromkeys(problem for at_s, problem in noted if time.monotonic() < at_s + SHOWN_S)
