"""Finds the sites whose calls of a command keep failing while other sites' calls succeed, or whose connections keep
being denied. No I/O; times are seconds.
"""

from collections.abc import Container, Iterator
from typing import NamedTuple

from rmb_peer.monitoring.failure_run import FailureRun
from rmb_peer.runtime.lru import Lru
from rmb_peer.runtime.problems import Problem, Severity

RUNS_MAX = 1000
"""Maximum number of watched pairs of a command and a caller. The least recently used one makes room."""

LISTED_MAX = 10

DENIAL_REPORTED_S = 300
"""Seconds for which denied connections are reported after the last one."""


class _Denials(NamedTuple):
    """One site's denied connections to one command."""

    site: str
    run: FailureRun

    def is_reported(self, now_s: float) -> bool:
        return now_s - self.run.failed_s < DENIAL_REPORTED_S and self.run.is_reported(now_s)


class CallerFailures:
    """The consecutive failures of each twin's calls of each command."""

    def __init__(self) -> None:
        self._runs: Lru[tuple[str, int], FailureRun] = Lru(RUNS_MAX)
        self._denials: Lru[tuple[str, int], _Denials] = Lru(RUNS_MAX)

    def add(self, command: str, twin: int, began_s: float, now_s: float, failure: str | None) -> None:
        """Count a call that ends now."""
        if (run := self._runs.get((command, twin))) is None:
            run = FailureRun()
            self._runs.put((command, twin), run)
        run.add(began_s, now_s, failure)

    def denied_connection(self, command: str, site: str, twin: int, now_s: float) -> None:
        """Count a connection that the access rules have denied."""
        earlier = self._denials.get((command, twin))
        run = FailureRun() if earlier is None else earlier.run
        run.add(now_s, now_s, "denied")
        self._denials.put((command, twin), _Denials(site, run))

    def allowed(self, command: str, twin: int) -> None:
        """Forget the denied connections of a caller whose call has passed the access rules."""
        self._denials.drop((command, twin))

    def problems(self, now_s: float, failing: Container[str]) -> Iterator[Problem]:
        """Yield a warning for each failing caller, except for the commands that are `failing` for all callers."""
        reported = [(*key, run) for key, run in self._runs.items() if run.is_reported(now_s) and key[0] not in failing]
        remedy = (
            "check that site's requests, the service's log and the `allow` rule; one success of that site ends this"
        )
        for command, twin, run in sorted(reported, key=lambda one: one[:2])[:LISTED_MAX]:
            cause = f"Calls of {command!r} from twin {twin} keep failing, while others succeed. The latest: {run.why}"
            yield Problem("caller_failing", Severity.WARNING, cause, remedy, command)
        yield from self._denial_problems(now_s)

    def _denial_problems(self, now_s: float) -> Iterator[Problem]:
        reported = sorted((command, one.site) for (command, _), one in self._denials.items() if one.is_reported(now_s))
        remedy = (
            "if you have ended its access on purpose, this ends by itself once its clients stop connecting. "
            "Otherwise correct the `allow` or `deny` rule, and run `rmb-peer reload`"
        )
        for command, site in reported[:LISTED_MAX]:
            cause = f"The access rules keep denying connections to {command!r} from site {site}"
            yield Problem("caller_failing", Severity.WARNING, cause, remedy, command)
