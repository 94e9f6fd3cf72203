"""Finds the sites whose calls of a command keep failing while other sites' calls succeed. No I/O; times are seconds."""

from collections.abc import Container, Iterator

from rmb_peer.monitoring.failure_run import FailureRun
from rmb_peer.runtime.lru import Lru
from rmb_peer.runtime.problems import Problem, Severity

RUNS_MAX = 1000
"""Maximum number of watched pairs of a command and a caller. The least recently used one makes room."""

LISTED_MAX = 10


class CallerFailures:
    """The consecutive failures of each twin's calls of each command."""

    def __init__(self) -> None:
        self._runs: Lru[tuple[str, int], FailureRun] = Lru(RUNS_MAX)

    def add(self, command: str, twin: int, began_s: float, now_s: float, failure: str | None) -> None:
        """Count a call that ends now."""
        if (run := self._runs.get((command, twin))) is None:
            run = FailureRun()
            self._runs.put((command, twin), run)
        run.add(began_s, now_s, failure)

    def problems(self, now_s: float, failing: Container[str]) -> Iterator[Problem]:
        """Yield a warning for each failing caller, except for the commands that are `failing` for all callers."""
        reported = [(*key, run) for key, run in self._runs.items() if run.is_reported(now_s) and key[0] not in failing]
        remedy = (
            "check that site's requests, the service's log and the `allow` rule; one success of that site ends this"
        )
        for command, twin, run in sorted(reported, key=lambda one: one[:2])[:LISTED_MAX]:
            cause = f"Calls of {command!r} from twin {twin} keep failing, while others succeed. The latest: {run.why}"
            yield Problem("caller_failing", Severity.WARNING, cause, remedy, command)
