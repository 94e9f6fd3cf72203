"""Reports the programs of `serve` whose children were killed."""

from collections.abc import Iterator

from rmb_peer.queues.leasing import killed_children
from rmb_peer.runtime.problems import Problem, Severity
from rmb_peer.store.full import Call


class ServedPrograms:
    """What `serve` has recorded about its programs."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self._commands: list[str] = []

    async def refresh(self) -> None:
        """Read the record."""
        self._commands = await killed_children.recent(self._call)

    def problems(self) -> Iterator[Problem]:
        """Yield a warning for each command."""
        for command in self._commands:
            cause = f"The program for {command!r} exited before its children, so they were killed and work may be lost"
            remedy = (
                "give `serve` --keep-children, or `wait` for them in the program. "
                "This warning ends when that `serve` restarts, or after a day"
            )
            yield Problem("service_children_killed", Severity.WARNING, cause, remedy)
