"""Helpers for embedded servers: the data directory, its permissions and lock, and free ports."""

import fcntl
import os
import stat
from collections.abc import Iterable
from pathlib import Path
from typing import BinaryIO

from rmb_peer.runtime.files.directory_owner import as_owner, owner_of
from rmb_peer.runtime.files.git_ignore import make_ignored_directory
from rmb_peer.runtime.files.ownership import planted

OTHERS = 0o077
"""The permission bits of group and other users."""


class EmbeddedServerFailed(Exception):
    """An embedded server could not be started. The message gives the reason or the end of the server's log."""


def folder_problem(folder: Path) -> str | None:
    """Return why `folder` cannot be a data directory, if that shows without creating it."""
    nearest = next((path for path in (folder, *folder.parents) if os.path.exists(path)), None)  # noqa: PTH110
    return None if nearest is None or nearest.is_dir() else f"{nearest} is a file: give a directory with --data"


def make_folder(folder: Path) -> Path:
    """Create the directory with mode 0700 and a `.gitignore` if it is missing, and return its absolute path.

    Raises:
        EmbeddedServerFailed: the path is relative, as the default ones are, and any user could have prepared it.
    """
    owner = owner_of(folder)
    if not folder.is_dir():
        with as_owner(folder):
            make_ignored_directory(folder)
    resolved = folder.resolve()
    if not folder.is_absolute() and (reason := planted(folder)):
        raise EmbeddedServerFailed(f"{reason}: use another directory, or give its absolute path with --data")
    if owner is not None and owner_of(resolved) != owner:
        raise EmbeddedServerFailed(
            f"the user {owner.name} controls the link from {folder} to {resolved}, which is not that user's: "
            "if that is the right directory, give it with --data"
        )
    return resolved


def close_to_others(folder: Path, names: Iterable[str]) -> None:
    """Remove group and other permissions from the named files and directories in `folder`.

    The permissions of `folder` itself are kept, because the operator may have created it for other uses too.
    """
    with as_owner(folder):
        for name in names:
            path = folder / name
            try:
                mode = stat.S_IMODE(path.stat().st_mode)
                if mode & OTHERS:
                    path.chmod(mode & ~OTHERS)
            except OSError:
                continue  # missing, or owned by another user, in which case the server reports the error


def write_for_us(path: Path, text: str) -> None:
    """Write a text file with mode 0600, also if the file already exists."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with os.fdopen(descriptor, "w", encoding="utf-8") as file:
        os.fchmod(descriptor, 0o600)
        file.write(text)


def lock_folder(folder: Path) -> BinaryIO:
    """Lock a directory exclusively. Return the lock file; closing it, or exiting, releases the lock.

    Raises:
        EmbeddedServerFailed: another program holds the lock.
    """
    with as_owner(folder):
        file = (folder / "lock").open("ab")
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        file.close()
        raise EmbeddedServerFailed(
            f"{folder} is used by another running program: stop it, or use another directory"
        ) from None
    return file
