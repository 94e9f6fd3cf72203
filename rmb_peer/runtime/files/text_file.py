"""Reading of hand-edited text files: settings, secrets and lists.

Accepts UTF-8, UTF-16 with a byte order mark, and any line endings. Errors give a line number and never quote the file.
"""

import re
from contextlib import nullcontext
from pathlib import Path
from typing import BinaryIO

import webencodings  # type: ignore[import-untyped]

from rmb_peer.runtime.files.directory_owner import reading_settings

_COMMENT_OR_VALUE = re.compile(
    r"""
      (?P<comment> (?<![^\s"'\]]) \# .* )
    | "{3} [\s\S]*? "{3} | '{3} [\s\S]*? '{3}
    | (?: "(?:\\.|[^"\\\n])*+" | '[^'\n]*+' ) (?: ,\s*+ (?P<next_quote> [\u2018-\u201e] ) )?
    | (?: [=:] [ \t]*+ | \[ \s*+ | ^ [ \t]*+ -[ ] ) (?P<quote> [\u2018-\u201e\xab\xbb] )
    | \ufffd | \0
    """,
    re.VERBOSE | re.MULTILINE,
)
"""Matches a comment, a string in straight quotes, a typographic quote that begins a value, or an undecodable byte."""

_FAULTS = {
    "\0": "a zero byte, as in UTF-16 without a byte order mark; save it as UTF-8",
    "\ufffd": "not UTF-8; save it as UTF-8",
}


class TooLarge(ValueError):
    """A text file exceeds the size limit.

    The error text starts with "is", so that callers can prepend the file name.
    """

    def __init__(self, bytes_max: int) -> None:
        super().__init__(f"is larger than {bytes_max} bytes")


class NotText(ValueError):
    """A file is not plain text. The error text starts with "is", so that callers can prepend the file name.

    Attributes:
        reason: the line's number, the cause, and advice.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(f"is not text: {reason}")
        self.reason = reason


def read_text_file(path: Path, bytes_max: int) -> str:
    """Read a UTF-8 or UTF-16 file and normalize its line endings to `\\n`.

    Raises:
        OSError: the file cannot be read.
        TooLarge, NotText: the file exceeds `bytes_max`, or cannot be decoded.
    """
    with reading_settings(), path.open("rb") as file:
        return decode_text(_read(file, bytes_max))


def read_mail(source: Path | BinaryIO, bytes_max: int) -> str:
    """Read a file or stream in which only one word counts, such as an invitation. Raises `OSError` or `TooLarge`."""
    with reading_settings(), source.open("rb") if isinstance(source, Path) else nullcontext(source) as file:
        return _text(_read(file, bytes_max), "replace")


def _read(file: BinaryIO, bytes_max: int) -> bytes:
    data = file.read(bytes_max + 1)
    if len(data) > bytes_max:
        raise TooLarge(bytes_max)
    return data


def _text(data: bytes, errors: str) -> str:
    text: str = webencodings.decode(data, webencodings.UTF8, errors)[0]
    return text.replace("\r\n", "\n").replace("\r", "\n")


def decode_text(data: bytes, errors: str = "replace") -> str:
    """Decode a file's content as UTF-8 or UTF-16 and normalize its line endings to `\\n`.

    Args:
        data: the whole content.
        errors: `surrogateescape` keeps invalid UTF-8 bytes, for formats that allow them. Invalid UTF-16 may then raise
            `UnicodeDecodeError`.

    Raises:
        NotText: there is an invalid byte outside `#` comments, or a value begins with a typographic quote.
    """
    text = _text(data, errors)
    for match in _COMMENT_OR_VALUE.finditer(text):
        if match.lastgroup in ("quote", "next_quote"):
            raise _fault(text, match.end(), 'a typographic quote; replace it with a straight one (")')
        for character, cause in _FAULTS.items():
            if character in match[0] and (character == "\0" or not match["comment"]):
                raise _fault(text, text.index(character, match.start()), cause)
    return text


def _fault(text: str, position: int, cause: str) -> NotText:
    line = 1 + text.count("\n", 0, position)
    return NotText(f"line {line}: {cause}")
