"""The results of diagnostic checks."""

from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one diagnostic check.

    Attributes:
        result: "ok", "warning" (messages are still delivered) or "wrong".
        what: the component that was checked.
        text: the observation.
        advice: the suggested fix; empty if the check passed.
    """

    result: Literal["ok", "warning", "wrong"]
    what: str
    text: str
    advice: str = ""


def good(what: str, text: str) -> Finding:
    """Return a finding for a check that passed."""
    return Finding("ok", what, text)


def doubtful(what: str, text: str, advice: str) -> Finding:
    """Return a check result that is a warning: messages are delivered now, but the problem may stop delivery later.

    `what` is the component that was checked, `text` the observation, and `advice` the suggested fix.
    """
    return Finding("warning", what, text, advice)


def wrong(what: str, text: str, advice: str) -> Finding:
    """Return a finding for a problem that prevents delivery."""
    return Finding("wrong", what, text, advice)
