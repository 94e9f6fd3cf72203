"""The data folder of an embedded server, its lock, and a free port."""

import fcntl
import os
import socket
import stat
from collections.abc import Iterable
from pathlib import Path
from typing import BinaryIO

OTHERS = 0o077
"""The rights of everybody but the owner."""


class EmbeddedServerFailed(Exception):
    """The server did not start; the text holds its last words."""


def make_folder(folder: Path) -> Path:
    """Make the folder if needed, readable by us alone; its absolute path."""
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    return folder.resolve()


def close_to_others(folder: Path, names: Iterable[str]) -> None:
    """Take the rights of other users from files and folders that a server has left in its folder.

    The folder itself may be one that people made, for more than this server; its rights are theirs.
    """
    for name in names:
        path = folder / name
        try:
            mode = stat.S_IMODE(path.stat().st_mode)
            if mode & OTHERS:
                path.chmod(mode & ~OTHERS)
        except OSError:
            continue  # not there yet, or another user's: then the server cannot write it either, and says so


def write_for_us(path: Path, text: str) -> None:
    """Write a file that only we can read, also if it was there before."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with os.fdopen(descriptor, "w", encoding="utf-8") as file:
        os.fchmod(descriptor, 0o600)
        file.write(text)


def lock_folder(folder: Path) -> BinaryIO:
    """Lock a folder until the file is closed, or this process ends.

    Raises:
        EmbeddedServerFailed: another program has the lock.
    """
    file = (folder / "lock").open("ab")
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        file.close()
        raise EmbeddedServerFailed(
            f"{folder} is used by another running program: stop it, or name another folder"
        ) from None
    return file


def free_port() -> int:
    """A loopback port that is free now."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])
