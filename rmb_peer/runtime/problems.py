"""What is wrong with a program. Each has one list of problems, which all its outputs show without deciding anything."""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from enum import StrEnum
from typing import Any, NamedTuple


class Severity(StrEnum):
    """How much a problem matters."""

    WARNING = "warning"
    """The program counts as healthy."""
    ERROR = "error"
    """Some of its work has failed, or is near its deadline."""
    CRITICAL = "critical"
    """It cannot do its job at all."""


class Problem(NamedTuple):
    """Something that an operator should know or repair.

    Attributes:
        code: a stable name for its kind, such as `relay_disconnected`. It is a metric label, so it holds no data.
        cause: the observation, as a sentence without a full stop.
        remedy: what to do.
        subject: the site or command whose work waits. It is a metric label, so its source must limit their number.
    """

    code: str
    severity: Severity
    cause: str
    remedy: str
    subject: str = ""

    def to_json(self) -> dict[str, str]:
        """Return the object that a status has for it."""
        return {name: str(value) for name, value in self._asdict().items() if value or name != "subject"}

    @classmethod
    def from_json(cls, fields: Mapping[str, Any]) -> "Problem":
        """Read what `to_json` has returned. A severity of a later release counts as an error."""
        severity = next((known for known in Severity if known == fields.get("severity")), Severity.ERROR)
        texts = str(fields.get("cause")), str(fields.get("remedy")), str(fields.get("subject", ""))
        return cls(str(fields.get("code")), severity, *texts)


ProblemSource = Callable[[], Iterable[Problem]]
"""A component's function that yields its present problems."""


def is_healthy(problems: Iterable[Problem]) -> bool:
    """Return whether a health check passes."""
    return all(problem.severity is Severity.WARNING for problem in problems)


def problems_gauge(problems: Iterable[Problem]) -> tuple[str, str, str, list[tuple[Mapping[str, str], float]]]:
    """Return the metric family that every program exports: its name, type, help text and samples."""
    counts = Counter((problem.code, problem.severity, problem.subject) for problem in problems)
    samples: list[tuple[Mapping[str, str], float]] = [
        ({"code": code, "severity": str(severity)} | ({"subject": subject} if subject else {}), count)
        for (code, severity, subject), count in sorted(counts.items())
    ]
    return "rmb_problems", "gauge", "Problems that the program's status lists now.", samples
