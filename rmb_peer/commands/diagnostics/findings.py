"""What an examination finds."""

from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True, slots=True)
class Finding:
    """One line of the result.

    Attributes:
        result: "ok", "warning" (messages flow all the same) or "wrong".
        what: was looked at.
        text: what was found.
        advice: what to do; nothing when all is well.
    """

    result: Literal["ok", "warning", "wrong"]
    what: str
    text: str
    advice: str = ""


def good(what: str, text: str) -> Finding:
    """All is well."""
    return Finding("ok", what, text)


def doubtful(what: str, text: str, advice: str) -> Finding:
    """It works, and may not always."""
    return Finding("warning", what, text, advice)


def wrong(what: str, text: str, advice: str) -> Finding:
    """It keeps messages from flowing."""
    return Finding("wrong", what, text, advice)
