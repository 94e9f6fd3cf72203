"""Extraction of invitations and tickets from text pasted from a chat or mail program. No I/O.

Such programs add quotes, reply markers, line breaks and invisible characters, and people copy the surrounding words.
A token consists of ASCII letters and digits, and its checksum shows where it ends.
"""

import re
import unicodedata
from collections.abc import Callable
from itertools import accumulate
from typing import TypeVar

T = TypeVar("T")

CHARS_MAX = 4096
"""Maximum length of a pasted invitation or ticket."""

PIECES_MAX = 64
"""Maximum number of pieces, such as wrapped lines, that are joined one by one to reassemble a pasted token.

A token is an invitation or a ticket. A token with more pieces is found only if it is at the very end of the text.
"""

TOKENS_MAX = 8
"""Maximum number of candidate invitations or tickets (occurrences of their prefix) examined in one pasted text."""

_WORD = re.compile(r"[A-Za-z0-9]+")


def visible(text: str) -> str:
    """Return the text without zero-width characters, soft hyphens, direction marks and byte order marks."""
    return text if text.isascii() else "".join(char for char in text if unicodedata.category(char) != "Cf")


def words_of(text: str) -> list[str]:
    """Return the runs of ASCII letters and digits in the text, ignoring invisible characters."""
    return _WORD.findall(visible(text))


def find_tokens(text: str, prefix: str, parse: Callable[[str], T | None]) -> list[T | None]:
    """Find and parse the invitations or tickets that start with `prefix`, in any case. A damaged one yields `None`.

    Args:
        text: the pasted text.
        prefix: the start of a token; ASCII letters and digits.
        parse: parses a candidate without its prefix, and returns `None` unless it is a complete token.
    """
    words = " ".join(words_of(text))
    starts = re.finditer(" ?".join(prefix), words, re.IGNORECASE)
    return [_first(words[start.end() :], parse) for _, start in zip(range(TOKENS_MAX), starts, strict=False)]


def _first(rest: str, parse: Callable[[str], T | None]) -> T | None:
    pieces = rest[: 2 * CHARS_MAX].split()
    for candidate in (*accumulate(pieces[:PIECES_MAX]), "".join(pieces)):
        if len(candidate) <= CHARS_MAX and (token := parse(candidate)) is not None:
            return token
    return None
