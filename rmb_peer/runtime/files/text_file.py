"""Reading of hand-edited text files: settings, secrets and lists.

Accepts UTF-8 with or without a byte order mark, UTF-16 (from older PowerShell and some editors), and any line endings.
Errors give a line number and never quote the file.
"""

import codecs
import re
from itertools import count
from pathlib import Path

from rmb_peer.runtime.files.directory_owner import reading_settings

_BEFORE_COMMENT = re.compile(r"""(?:"[^"]*"|'[^']*'|[^"'#]|(?<=\S)#)*""")


class TooLarge(ValueError):
    """A text file exceeds the size limit.

    The error text starts with "is", so that callers can prepend the file name.
    """

    def __init__(self, bytes_max: int) -> None:
        super().__init__(f"is larger than {bytes_max} bytes")


class NotText(ValueError):
    """A file is neither UTF-8 nor UTF-16. The error text starts with "is", so that callers can prepend the file name.

    Attributes:
        reason: the number of the undecodable line, and advice.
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
        data = file.read(bytes_max + 1)
    if len(data) > bytes_max:
        raise TooLarge(bytes_max)
    return decode_text(data)


def decode_text(data: bytes, errors: str = "strict") -> str:
    """Decode a file's content as UTF-8 or UTF-16 and normalize its line endings to `\\n`.

    Args:
        data: the whole content.
        errors: `surrogateescape` keeps invalid UTF-8 bytes, for formats that allow them.

    Raises:
        NotText: the content has invalid bytes outside `#` comments.
    """
    encoding, mark = _encoding_of(data)
    body = data[len(mark) :]
    try:
        text = body.decode(encoding, errors if encoding == "utf-8" else "strict")
    except UnicodeDecodeError as error:
        line = 1 + body.count("\n".encode(encoding), 0, error.start)
        if encoding != "utf-8":
            raise NotText(f"line {line}: not UTF-16; save it as UTF-8") from None
        text = "\n".join(map(_readable, body.decode(errors="surrogateescape").split("\n"), count(1)))
    return text.replace("\r\n", "\n").replace("\r", "\n")


def _readable(line: str, number: int) -> str:
    """Return a line with any invalid UTF-8 in its `#` comment replaced; older Windows editors write such bytes.

    Raises:
        NotText: there is invalid UTF-8 outside the comment. The message gives the line `number`.
    """
    before = _BEFORE_COMMENT.match(line)
    assert before is not None
    comment = line[before.end() :]
    if comment.startswith("#"):
        line = before[0] + comment.encode(errors="surrogateescape").decode(errors="replace")
    if not line.isascii() and any("\udc80" <= char <= "\udcff" for char in line):
        raise NotText(f"line {number}: not UTF-8; save it as UTF-8")
    return line


def _encoding_of(data: bytes) -> tuple[str, bytes]:
    """Detect whether `data` is UTF-8 or UTF-16; return the encoding's name and the byte order mark, if any.

    Without a mark, exactly one zero among the first two bytes means UTF-16. The heuristic is from RFC 4627, 3.
    """
    if data.startswith(codecs.BOM_UTF8):
        return "utf-8", codecs.BOM_UTF8
    for encoding, mark in (("utf-16-le", codecs.BOM_UTF16_LE), ("utf-16-be", codecs.BOM_UTF16_BE)):
        if data.startswith(mark):
            return encoding, mark
    first = data[:2]
    if len(first) == 2 and first.count(0) == 1:
        return "utf-16-be" if first[0] == 0 else "utf-16-le", b""
    return "utf-8", b""
