"""Turns the reports of workers into problems."""

from collections.abc import Iterator

from rmb_peer.queues.leasing.worker_reports import LATE_HANDLERS
from rmb_peer.runtime.problems import Problem, Severity
from rmb_peer.store.full import Call


class ServedPrograms:
    """What the SDK and the libraries have reported about their handlers."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self._late: list[str] = []

    async def refresh(self) -> None:
        """Read the reports."""
        self._late = await LATE_HANDLERS.recent(self._call)

    def problems(self) -> Iterator[Problem]:
        """Yield a warning for each command."""
        for command in self._late:
            cause = f"A handler of {command!r} still runs after its deadline, timeout or cancellation"
            remedy = "let it stop at the request's signal, or allow it more time. If it hangs, restart the worker"
            yield Problem("handler_late", Severity.WARNING, cause, remedy)
