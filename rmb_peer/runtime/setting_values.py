"""Reads single values of settings as people write them in flags, variables and files.

What has one clear meaning is taken: quotes that `docker run --env-file` keeps, blanks around a value, numbers as text,
letter case where it cannot matter, `~`, several values in one text. Anything else is a `ValueError`; code reading the
setting adds its name and place.
"""

import os
import re
import string
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from rmb_peer.runtime.address import parse_address

_BLANKS = (
    string.whitespace
    + "\x1c\x1d\x1e\x1f\x85\xa0\u1680\u2028\u2029\u202f\u205f\u3000"
    + "".join(map(chr, range(0x2000, 0x200E)))  # from spaces of several widths to marks without any
    + "\u2060\ufeff"
)
_QUOTES = ('"\u201c\u201d\u201e\u00ab\u00bb', "'\u2018\u2019\u201a`")
_BETWEEN_VALUES = re.compile(r"[,;]*\s[,;\s]*|[,;]+")
_BETWEEN_URLS = re.compile(r"\s*[,;]+\s[,;\s]*|[,;\s]+(?=[\"']?[^/,;\s]*://|$)")  # others may belong to a password
_FIRST_FIELD = re.compile(r"([^\s,;]*)(?:[,;]|\s|$)(.*)", re.DOTALL)
_AROUND_EQUALS = re.compile(r"\s*=\s*")  # `a = b` is one value
_BETWEEN_WORDS = re.compile(r"[^\w/]+|\b[0-9]{1,2}\b")  # a `/` stays: `mini_secret` refuses derivation paths by name
_SEED = re.compile(r"[0-9a-fA-F]{64}")
_SWITCH = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}
_SCHEMES = ("http", "https", "ws", "wss")
_DIGITS_MAX = 18  # fits into 64 bits


def plain(text: str) -> str:
    """The text without blanks and a pair of quotes around it."""
    text = text.strip(_BLANKS)
    for quotes in _QUOTES:
        if len(text) > 1 and text[0] in quotes and text[-1] in quotes and not set(quotes) & set(text[1:-1]):
            return plain(text[1:-1])
    return text


def variable(name: str) -> str | None:
    """An environment variable; an empty one counts as not set."""
    return plain(os.environ.get(name, "")) or None


def keyword(text: str) -> str:
    """A word out of a few, which differ in more than letter case."""
    return plain(text).lower()


def several(value: str | Iterable[str]) -> tuple[str, ...]:
    """The values of a text that separates them by commas, semicolons or blanks, or of a list of such texts."""
    texts = (_AROUND_EQUALS.sub("=", plain(text)) for text in ([value] if isinstance(value, str) else value))
    parts = (part for text in texts for part in (_BETWEEN_URLS if "://" in text else _BETWEEN_VALUES).split(text))
    return tuple(filter(None, map(plain, parts)))


def first_field(line: str) -> tuple[str, str]:
    """The first value in a line of a list, and the rest; without quotes, and with a comma, semicolon or blank between
    them, as people and spreadsheets write it.
    """
    match = _FIRST_FIELD.match(plain(line))
    assert match is not None
    return plain(match[1]), plain(match[2])


def whole_number(value: Any) -> int:
    """A whole number, 0 or more, or its digits; `7.0` is one, as spreadsheets and JavaScript write it.

    Raises:
        ValueError: it is none.
    """
    if isinstance(value, str):
        digits = plain(value).removesuffix(".0")
        if digits.isascii() and digits.isdigit() and len(digits) <= _DIGITS_MAX:
            return int(digits)
    elif type(value) is not bool and isinstance(value, (int, float)) and value >= 0 and value % 1 == 0:
        return int(value)
    raise ValueError("expected a number, 0 or more")


def switch(value: Any) -> bool:
    """True or false, or one of the words for it.

    Raises:
        ValueError: it is neither.
    """
    if isinstance(value, str):
        value = _SWITCH.get(keyword(value))
    if value is True or value is False:
        return bool(value)
    raise ValueError("expected true or false")


def file_path(value: str | Path) -> Path:
    """A path; `~` is the home folder, unless there is something that is really called so.

    Raises:
        ValueError: no file can have this name.
    """
    text = str(value)
    if "\0" in text:
        raise ValueError("expected a path")
    return Path(text if os.path.lexists(text) else os.path.expanduser(plain(text)))  # noqa: PTH111 - never raises


def listen_address(text: str) -> tuple[str, int]:
    """Host and port of an address to listen on: what `parse_address` takes, a port alone, or a URL.

    Raises:
        ValueError: it is none of these.
    """
    address = plain(text)
    scheme, separator, rest = address.partition("://")
    if separator and scheme.lower() in _SCHEMES:
        address = rest.rstrip("/")
    return parse_address(f":{address}" if address.isdigit() else address)


def secret_text(text: str) -> str:
    """A mnemonic without the quotes, commas and numbers of a list, or a seed with its `0x`; `mini_secret` checks it."""
    secret = plain(text)
    if secret[:2].lower() == "0x":
        return f"0x{secret[2:]}"
    if _SEED.fullmatch(secret):
        return f"0x{secret}"
    return " ".join(_BETWEEN_WORDS.sub(" ", secret).lower().split())
