"""Recognises the data of a program that has run as root.

A directory's owner can rename root's files in it, such as a backup. So a file counts only with the expected content.
"""

import logging
import os
import re
import stat
from contextlib import ExitStack
from functools import cache
from pathlib import Path

_BEGINNINGS = {
    "appendonlydir/appendonly.aof.manifest": rb"file ",  # an embedded Redis
    "relay/appendonlydir/appendonly.aof.manifest": rb"file ",  # `dev --keep`
    "tls-key.pem": rb"-----BEGIN (\w+ )?PRIVATE KEY",  # a relay, also with an external Redis
    "member.json": rb'\{\s*"(format|member)"',  # a px member
    "known-twins.db": rb"SQLite ",  # a bridge
    "bridge.json": rb'\{\n "',  # a standby bridge, also with an external Redis
    "objects/published.sqlite": rb"SQLite ",  # a bridge for buckets, also with an external Redis
    "objects/subscribed.sqlite": rb"SQLite ",
}
_READ = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK


def holds_roots_data(directory: int) -> bool:
    """Return whether an open directory has data of root, and neither data nor a symbolic link of another user."""
    try:
        found = {_is_roots(directory, name, beginning) for name, beginning in _BEGINNINGS.items()}
        return found - {None} == {True} and not _has_users_link(directory)
    except OSError:
        return False


@cache
def warn_of_user(user: str, data: Path) -> None:
    """Log once that `user` controls the directory of root's `data`, or the settings that name it."""
    from rmb_peer.runtime.logs import event, get_logger  # slow to load, and every command imports this module

    text = (
        f"this program keeps root's rights, because the data in {data} is root's. The user {user} controls its "
        "directory or settings, and could misuse these rights: give all of them to one user with `chown -R`"
    )
    event(get_logger("root"), logging.WARNING, text)


def _is_roots(descriptor: int, name: str, beginning: bytes) -> bool | None:
    """Return whether root has written the file `name` below an open directory; None if there is no such file."""
    with ExitStack() as opened:
        for part in name.split("/"):
            try:
                descriptor = os.open(part, _READ, dir_fd=descriptor)
            except (FileNotFoundError, NotADirectoryError):
                return None
            opened.callback(os.close, descriptor)
        status = os.fstat(descriptor)
        is_own = status.st_uid == 0 and stat.S_ISREG(status.st_mode)
        return is_own and re.match(beginning, os.read(descriptor, 64)) is not None


def _has_users_link(directory: int) -> bool:
    listing = os.open(".", _READ, dir_fd=directory)
    try:
        with os.scandir(listing) as entries:
            return any(entry.is_symlink() and entry.stat(follow_symlinks=False).st_uid for entry in entries)
    finally:
        os.close(listing)
