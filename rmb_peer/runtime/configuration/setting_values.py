"""Lenient parsers for single setting values from flags, environment variables and files.

Unambiguous variants are accepted: quotes that `docker run --env-file` keeps, surrounding whitespace, numbers as
strings, any letter case where it cannot matter, `~`, several values in one string. Anything else raises `ValueError`;
the caller adds the setting's name and origin.
"""

import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from rmb_peer.runtime.network.address import parse_address

_QUOTED = re.compile(r"""'[^']*'|"[^"]*\"""")
_PASTED = re.compile(r"\A[\u2018-\u201e\xab\xbb`\u200b-\u200d\u2060\ufeff]|[\u200b-\u200d\u2060\ufeff]\Z")
_BETWEEN_VALUES = re.compile(r"[,;]*\s[,;\s]*|[,;]+")
_BETWEEN_URLS = re.compile(
    r"\s*[,;]+\s[,;\s]*|[,;\s]+(?=[\"']?[^/,;\s]*://|$)"
)  # other separators may be in a password
_FIRST_FIELD = re.compile(r"([^\s,;]*)(?:[,;]|\s|$)(.*)", re.DOTALL)
_AROUND_EQUALS = re.compile(r"\s*=\s*")  # `a = b` is one value
_BETWEEN_WORDS = re.compile(r"[^\w/]+|\b[0-9]{1,2}\b")  # keeps `/`, so `mini_secret` can reject derivation paths
_SEED = re.compile(r"[0-9a-fA-F]{64}")
_SWITCH = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}
_SCHEMES = ("http", "https", "ws", "wss")
_DIGITS_MAX = 18  # fits into 64 bits


def plain(text: str) -> str:
    """Strip surrounding whitespace and enclosing quotes from `text`."""
    text = text.strip()
    return plain(text[1:-1]) if _QUOTED.fullmatch(text) else text


def not_pasted(text: str) -> str:
    """Return `text`, unless a word processor or a chat has put characters around it that would change the value.

    Raises:
        ValueError: it begins with a typographic quote, or has an invisible character at either end.
    """
    if _PASTED.search(plain(text)):
        raise ValueError("remove the typographic quotes or invisible characters around the value")
    return text


def setting_name(written: str) -> str:
    """Return a setting's name as the manual spells it: `Own_Sites` and `--own-sites` are `own-sites`."""
    return written.strip().lower().replace("_", "-").removeprefix("--")


def variable(name: str) -> str | None:
    """Return an environment variable without surrounding whitespace and quotes, or None if it is unset or empty."""
    return plain(os.environ.get(name, "")) or None


def keyword(text: str) -> str:
    """Normalize a case-insensitive choice: strip whitespace and quotes, and convert to lowercase."""
    return plain(text).lower()


def several(value: str | Iterable[str]) -> tuple[str, ...]:
    """Split one or more strings into values at commas, semicolons and whitespace."""
    texts = (_AROUND_EQUALS.sub("=", plain(text)) for text in ([value] if isinstance(value, str) else value))
    parts = (part for text in texts for part in (_BETWEEN_URLS if "://" in text else _BETWEEN_VALUES).split(text))
    return tuple(filter(None, map(plain, parts)))


def first_field(line: str) -> tuple[str, str]:
    """Split a line at the first comma, semicolon or whitespace; return the first field and the rest, unquoted."""
    match = _FIRST_FIELD.match(plain(line))
    assert match is not None
    return plain(match[1]), plain(match[2])


def whole_number(value: Any) -> int:
    """Parse a non-negative integer from a number or string. `7.0` is accepted, as spreadsheets write it.

    Raises:
        ValueError: the value is not a non-negative integer.
    """
    if isinstance(value, str):
        digits = plain(value).removesuffix(".0")
        if digits.isascii() and digits.isdigit() and len(digits) <= _DIGITS_MAX:
            return int(digits)
    elif type(value) is not bool and isinstance(value, (int, float)) and value >= 0 and value % 1 == 0:
        return int(value)
    raise ValueError("expected a number, 0 or more")


def switch(value: Any) -> bool:
    """Parse a boolean from a bool or from true/false, yes/no or on/off.

    Raises:
        ValueError: the value is none of these.
    """
    if isinstance(value, str):
        value = _SWITCH.get(keyword(value))
    if value is True or value is False:
        return bool(value)
    raise ValueError("expected true or false")


def file_path(value: str | Path) -> Path:
    """Parse a path, expanding `~` unless a file with that literal name exists.

    Raises:
        ValueError: the path contains a NUL.
    """
    text = str(value)
    if "\0" in text:
        raise ValueError("expected a path")
    return Path(text if os.path.lexists(text) else os.path.expanduser(plain(text)))  # noqa: PTH111 - never raises


def listen_address(text: str) -> tuple[str, int]:
    """Parse a listen address into host and port. Accepts `host:port`, a bare port, or a URL.

    Raises:
        ValueError: the address has none of these forms.
    """
    address = plain(text)
    scheme, separator, rest = address.partition("://")
    if separator and scheme.lower() in _SCHEMES:
        address = rest.rstrip("/")
    return parse_address(f":{address}" if address.isdigit() else address)


def secret_text(text: str) -> str:
    """Normalize a twin's secret: strip quotes, commas and list numbers from a mnemonic, or prefix a hex seed with `0x`.

    The secret is not validated here; the key derivation function `mini_secret` does that.
    """
    secret = plain(text)
    if secret[:2].lower() == "0x":
        return f"0x{secret[2:]}"
    if _SEED.fullmatch(secret):
        return f"0x{secret}"
    return " ".join(_BETWEEN_WORDS.sub(" ", secret).lower().split())
