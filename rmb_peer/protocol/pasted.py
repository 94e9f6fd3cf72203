"""Finds invitations and tickets in text that was pasted from a chat or mail program. Pure.

Such programs add quotes, reply marks, line breaks and invisible characters, and people copy the words around a token.
A token consists of ASCII letters and digits, and its checksum shows where it ends.
"""

import re
import unicodedata
from collections.abc import Callable
from itertools import accumulate
from typing import TypeVar

T = TypeVar("T")

CHARS_MAX = 4096
"""Longest token."""

PIECES_MAX = 64
"""A token that is followed by other words is found if it was broken into at most this many pieces."""

TOKENS_MAX = 8
"""Further occurrences of the prefix are ignored."""

_WORD = re.compile(r"[A-Za-z0-9]+")


def visible(text: str) -> str:
    """The text without zero-width characters, soft hyphens, direction marks and byte order marks."""
    return text if text.isascii() else "".join(char for char in text if unicodedata.category(char) != "Cf")


def words_of(text: str) -> list[str]:
    """The runs of ASCII letters and digits; invisible characters do not separate them."""
    return _WORD.findall(visible(text))


def find_tokens(text: str, prefix: str, parse: Callable[[str], T | None]) -> list[T | None]:
    """One result for each occurrence of the prefix, in any letter case; `None` for a damaged token.

    Args:
        text: as it was pasted.
        prefix: begins a token; ASCII letters and digits.
        parse: gets what may follow the prefix, and returns `None` unless that is a complete token.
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
