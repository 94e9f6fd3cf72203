"""The messages by which a gateway tells a relay the codes of its problems.

Each is the payload of an unsolicited pong, which a relay that does not know it ignores (RFC 6455, 5.5.3).
"""

import re
from collections.abc import Iterable
from typing import NamedTuple

END = b"reported"
"""Ends a report, which then replaces the previous one."""

_PROBLEM = re.compile(rb"problem ([a-z][a-z0-9_]{0,63}) (warning|error|critical)")


class Reported(NamedTuple):
    """All that a relay learns of a problem."""

    code: str
    severity: str


def encode_report(problems: Iterable[Reported]) -> list[bytes]:
    """Return the pongs of a report. The order and number of equal problems make no difference."""
    return [*(f"problem {code} {severity}".encode() for code, severity in sorted(set(problems))), END]


def read_problem(payload: bytes) -> Reported | None:
    """Return the problem in a pong, which is safe to print; `None` for any other pong."""
    return Reported(match[1].decode(), match[2].decode()) if (match := _PROBLEM.fullmatch(payload)) else None
