"""The names of a folder's files: which may travel, which are ignored, and what a second file is called. No I/O."""

import fnmatch
import os
import re
import unicodedata
from collections.abc import Sequence

OWN_DIRECTORY = ".rmb"

PART_BYTES_MAX = 255
LEVELS_MAX = 16

_TEMPORARY = (".tmp", ".part", ".partial", ".filepart", ".crdownload")
_OF_WINDOWS = ("thumbs.db", "desktop.ini")
_SUFFIX_BYTES_MAX = 16


def fault_of(name: str) -> str | None:
    """Return why a receiver stores no file under this name."""
    kinds = set(map(unicodedata.category, name))
    parts = name.split("/")
    if "Cs" in kinds:
        return "its name is not UTF-8"
    if "Cc" in kinds or "\\" in name:
        return "its name has a control character or a backslash"
    if len(parts) > LEVELS_MAX:
        return f"its name has more than {LEVELS_MAX} levels"
    if not all(part and not part.startswith(".") and len(part.encode()) <= PART_BYTES_MAX for part in parts):
        return f"its name is absolute, or a part of it is empty, begins with a dot or exceeds {PART_BYTES_MAX} bytes"
    return None


def is_temporary(part: str) -> bool:
    """Return whether programs give this name to a file that they will rename."""
    return part.lower().endswith(_TEMPORARY)


class Ignored:
    """The files and directories that are never sent."""

    def __init__(self, patterns: Sequence[str]) -> None:
        """Each pattern is for the last part of a name, or for all of it."""
        self._pattern = re.compile("|".join(fnmatch.translate(one.rstrip("/")) for one in patterns) or "(?!)")

    def is_wanted_here(self, name: str, part: str) -> bool:
        """Return whether a name, whose last part is `part`, is meant to stay."""
        is_hidden = part.startswith((".", "~")) or part.lower() in _OF_WINDOWS
        return is_hidden or bool(self._pattern.match(part) or self._pattern.match(name))


def with_mark(part: str, mark: str) -> str:
    """Return `a.MARK.pdf` for `a.pdf`, cut to the length of a name."""
    stem, suffix = os.path.splitext(part)  # noqa: PTH122 - a path would be normalised
    if len(suffix.encode()) > _SUFFIX_BYTES_MAX:
        stem, suffix = part, ""
    end = f".{mark}{suffix}"
    return cut(stem, PART_BYTES_MAX - len(end.encode())) + end


def cut(text: str, bytes_max: int) -> str:
    """Return as many whole characters as fit."""
    return text.encode()[:bytes_max].decode(errors="ignore")
