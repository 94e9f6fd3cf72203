"""Diagnosis of why an existing file cannot be executed. The OS mostly reports a misleading "file not found"."""

import os
import shutil
import sys
from pathlib import Path

HEAD_BYTES = 4096
"""Bytes read from the start of a program file to diagnose why it cannot be executed.

This covers a shebang line, of which Linux reads 256 bytes and macOS 512.
"""

_BYTE_ORDER_MARKS = (b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff")
_ELF = b"\x7fELF"
_ELF_KIND = slice(4, 6)  # word size and byte order
_ELF_MACHINE = slice(18, 20)


def obstacle(name: str, search: str | None = None) -> str:
    """Return why a program cannot be executed, or an empty string if no reason is found.

    The reason is worded as a clause for an error message.

    Args:
        name: the program as typed on a command line; looked up in `search` if it has no slash.
        search: directories in the format of `PATH`; None for this process's `PATH`.
    """
    found = shutil.which(name, path=search) or shutil.which(name, os.F_OK, path=search)
    if found is None:
        return "it is a directory" if "/" in name and Path(name).is_dir() else ""
    if not os.access(found, os.X_OK):
        return f"it is not executable: chmod +x {found}"
    try:
        with Path(found).open("rb") as file:
            head = file.read(HEAD_BYTES)
    except OSError:
        return ""  # a file can be executable without being readable
    if head.startswith(b"#!"):
        return _script_obstacle(head.split(b"\n", 1)[0][2:])
    if head.startswith(_BYTE_ORDER_MARKS):
        return "it begins with a byte order mark, so its first line is not seen: save it without one"
    if head.startswith(_ELF):
        return _machine_obstacle(head)
    return "it is not a binary for this system, and its first line names no interpreter, such as #!/bin/sh"


def _script_obstacle(first_line: bytes) -> str:
    words = [os.fsdecode(word) for word in first_line.split()] or [""]
    interpreter = words[0]
    searched = words[-1] if len(words) == (2 if Path(interpreter).name == "env" else 1) else ""
    if searched and first_line.endswith(
        b"\r"
    ):  # after an argument, the CR is part of it; some interpreters accept that
        return f"it has Windows line endings, so {searched}\\r is looked up: save it with Unix line endings"
    if not interpreter:
        return "its first line names no interpreter after #!"
    if not Path(interpreter).exists():
        return f"its interpreter {interpreter}, named in its first line, does not exist"
    if not os.access(interpreter, os.X_OK) or Path(interpreter).is_dir():
        return f"its interpreter {interpreter}, named in its first line, cannot be executed"
    return ""


def _machine_obstacle(head: bytes) -> str:
    """Return why an ELF binary cannot run on this machine, or an empty string if no reason is found.

    `head` is the start of the binary. The reasons are a wrong OS, a wrong processor, or a missing dynamic loader.
    """
    try:
        with Path(sys.executable).open("rb") as file:
            ours = file.read(HEAD_BYTES)
    except OSError:
        return ""
    if not ours.startswith(_ELF):
        return "it is a program for Linux"
    if (head[_ELF_KIND], head[_ELF_MACHINE]) != (ours[_ELF_KIND], ours[_ELF_MACHINE]):
        return "it is a program for another processor"
    loader = next((part for part in head.split(b"\0") if part.startswith(b"/") and b"/ld" in part), b"")
    if loader and not Path(os.fsdecode(loader)).exists():
        return f"it needs the loader {os.fsdecode(loader)}, which does not exist: it was built for another C library"
    return ""
