"""Turns the reports of workers into problems."""

from collections.abc import Iterator

from rmb_peer.queues.leasing.worker_reports import KILLED_CHILDREN, LATE_HANDLERS
from rmb_peer.runtime.problems import Problem, Severity
from rmb_peer.store.full import Call


class ServedPrograms:
    """What `serve`, the SDK and the libraries have reported about their programs and handlers."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self._killed: list[str] = []
        self._late: list[str] = []

    async def refresh(self) -> None:
        """Read the reports."""
        self._killed = await KILLED_CHILDREN.recent(self._call)
        self._late = await LATE_HANDLERS.recent(self._call)

    def problems(self) -> Iterator[Problem]:
        """Yield a warning for each command."""
        for command in self._killed:
            cause = f"The program for {command!r} exited before its children, so they were killed and work may be lost"
            remedy = (
                "give `serve` --keep-children, or `wait` for them in the program. "
                "This warning ends when that `serve` restarts, or after a day"
            )
            yield Problem("service_children_killed", Severity.WARNING, cause, remedy)
        for command in self._late:
            cause = f"A handler of {command!r} still runs after its deadline, timeout or cancellation"
            remedy = "let it stop at the request's signal, or allow it more time. If it hangs, restart the worker"
            yield Problem("handler_late", Severity.WARNING, cause, remedy)
