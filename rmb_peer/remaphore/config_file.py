"""Loading of the configuration file (spec remaphore 9), and a check of its permissions."""

import os
import stat
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from rmb_peer.remaphore.core.configuration import CONFIG_BYTES_MAX, BadConfig, parse
from rmb_peer.remaphore.core.settings import Settings
from rmb_peer.remaphore.core.text import to_bytes, to_text
from rmb_peer.runtime.configuration.setting_values import file_path, plain
from rmb_peer.runtime.files.text_file import NotText, decode_text

DEFAULT_PATH = "/etc/remaphore/remaphore.conf"


def read(path: str) -> tuple[Settings, list[str], list[str]]:
    """Read and parse the configuration file at `path`.

    Returns:
        the settings, warnings about the content, and warnings about the file's permissions.

    Raises:
        BadConfig: the file cannot be read, or is invalid by spec remaphore 9.
    """
    lines = to_text(read_file(path, CONFIG_BYTES_MAX)).split("\n")
    settings, doubts = parse(to_bytes("\n".join(_without_quotes(lines))))
    if settings.credentials.startswith("~"):
        settings = replace(settings, credentials=str(file_path(settings.credentials)))
    return settings, doubts, exposure(path)


def _without_quotes(lines: list[str]) -> Iterator[str]:
    """Yield a configuration file's lines, with the quotes removed from the value of each `key: value` line.

    Lines from the first `[section]` header on are unchanged.
    """
    sections = False
    for line in lines:
        sections = sections or line.lstrip().startswith("[")
        key, colon, value = line.partition("#")[0].partition(":")
        yield f"{key}: {plain(value)}" if colon and not sections else line


def read_file(path: str, bytes_max: int) -> bytes:
    """Read a text file, and return its content as UTF-8 bytes. A UTF-16 file is converted.

    At most `bytes_max` + 1 bytes are read, so that the caller can detect a file that is too large.

    Raises:
        BadConfig: the file cannot be read (with Go's wording), or is invalid UTF-16.
    """
    try:
        with Path(path).open("rb") as file:
            raw = file.read(bytes_max + 1)
        return raw if len(raw) > bytes_max else to_bytes(decode_text(raw, "surrogateescape"))
    except NotText as error:
        raise BadConfig(f"{path} {error}") from None
    except UnicodeDecodeError as error:
        line = 1 + error.object.count(b"\n", 0, error.start)
        raise BadConfig(f"{path} is not text: line {line}: not UTF-16; save it as UTF-8") from None
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) and error.strerror else "invalid argument"
        raise BadConfig(f"open {path}: {reason[:1].lower()}{reason[1:]}") from None


def exposure(path: str) -> list[str]:
    """Check the permissions of a file that holds private keys; return a list with one warning, or an empty list.

    It warns if the file is world-readable, or writable by its group or others.
    """
    try:
        mode = os.stat(path).st_mode  # noqa: PTH116 - a plain string is what the user gave
    except OSError:
        return []
    if not stat.S_ISREG(mode):
        return []
    warnings = []
    if mode & (stat.S_IROTH | stat.S_IWOTH | stat.S_IWGRP):
        which = "readable by everybody" if mode & stat.S_IROTH else "writable by others"
        warnings.append(f"{path} is {which} and holds private keys: chmod 640 it, with a group for those who need it")
    return warnings
