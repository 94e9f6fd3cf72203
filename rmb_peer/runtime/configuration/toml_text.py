"""Parsing of TOML text, as a whole or statement by statement."""

import re
import tomllib
from collections.abc import Iterator
from typing import Any

_PASTED = re.compile(r"[\xa0\u202f\u201c-\u201e]|^```", re.MULTILINE)
_CLOSING = re.compile(r"""[]}]|"{3}|'{3}""")


def parse_toml(text: str) -> dict[str, Any]:
    """Parse a TOML document.

    Raises:
        ValueError: the TOML is invalid; the message names the line.
    """
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        hint = "; look for typographic quotes, no-break spaces and code fences" if _PASTED.search(text) else ""
        raise ValueError(f"{error}{hint}") from None
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


def toml_statements(text: str) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the lines and the parsed content of each setting, header, comment and empty line of a valid document."""
    statement = ""
    for line in text.removesuffix("\n").split("\n"):
        may_end = not statement or _CLOSING.search(line)  # so that a long list is not parsed once per line
        statement += line + "\n"
        if may_end:
            try:
                found = parse_toml(statement)
            except ValueError:
                continue
            yield statement, found
            statement = ""
