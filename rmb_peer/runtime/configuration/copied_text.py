"""Lenient parsing of text pasted from a web page, a chat or a word processor.

If the text does not parse as it is, typographic quotes, non-breaking spaces and Markdown code fences are normalized and
parsing is retried. Strings in ordinary quotes are never changed.
"""

import re
import tomllib
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

T = TypeVar("T")

_TOKEN = re.compile(
    r'(?P<kept>"""[\s\S]*?"""|\'\'\'[\s\S]*?\'\'\'|"(?:\\.|[^"\\\n])*"|\'[^\'\n]*\'|#.*)'
    r"|[\u201c\u201d\u201e](?P<text>[^\"\u201c\u201d\u201e\\\n]*)[\u201c\u201d\u201e]"
    r"|(?P<blank>[^\S\n])"
    r"|(?P<fence>^```.*$)",
    re.MULTILINE,
)
_CLOSING = re.compile(r"""[]}]|"{3}|'{3}""")


def parse_copied(parse: Callable[[str], T], text: str, error: type[Exception] = ValueError) -> T:
    """Parse pasted text; on failure, retry with typographic quotes, special spaces and code fences normalized.

    Args:
        parse: the parser.
        text: the text as pasted.
        error: the exception type that `parse` raises. If the retry fails too, the first error is raised.
    """
    try:
        return parse(text)
    except error as problem:
        try:
            return parse(_TOKEN.sub(_normalize_token, text))
        except (error, RecursionError):
            raise problem from None


def parse_toml(text: str) -> dict[str, Any]:
    """Parse a TOML document, tolerating copy-and-paste artifacts.

    Raises:
        ValueError: the TOML is invalid; the message names the line.
    """
    try:
        return parse_copied(tomllib.loads, text)
    except ValueError as error:  # from tomllib, or for a number or date that Python cannot represent
        raise ValueError(str(error)) from None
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


def _normalize_token(token: re.Match[str]) -> str:
    if token["kept"] is not None:
        return token["kept"]
    if token["text"] is not None:
        return f'"{token["text"]}"'
    return " " if token["blank"] else ""
