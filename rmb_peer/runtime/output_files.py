"""Writes the files of commands: completely or not at all, never over a file of another kind, and for the right user."""

import os
import secrets
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

_NAME_CHARS_KEPT = 40
"""Of a file's name in the name of its temporary file, which must fit into 255 bytes."""


class WrongFile(OSError):
    """A command must not write to this path; `strerror` says why."""

    def __init__(self, path: Path, reason: str) -> None:
        super().__init__(None, reason, str(path))

    def __str__(self) -> str:
        return f"{self.filename}: {self.strerror}"


def check_file_name(path: Path) -> None:
    """Reject `-`, which means standard output to those who type it.

    Raises:
        WrongFile: it is `-`.
    """
    if str(path) == "-":
        raise WrongFile(path, "this command cannot write to standard output; give a file name")


def check_output(path: Path, kind: str, is_kind: Callable[[Path], bool]) -> None:
    """Check that a path is unused, an empty file, or a file of the kind that will be written. Links are followed.

    Args:
        path: as the user gave it.
        kind: for the error, such as `a backup of a relay`.
        is_kind: recognises an existing regular file.

    Raises:
        WrongFile: it is something else.
        OSError: it cannot be examined.
    """
    check_file_name(path)
    found = _status(path)
    if found is not None and not (stat.S_ISREG(found.st_mode) and (not found.st_size or is_kind(path))):
        raise WrongFile(path, f"it exists and is not {kind}; choose another name")


@contextmanager
def replacing(path: Path, mode: int = 0o600) -> Iterator[Path]:
    """An empty temporary file, which is synced and replaces `path` if the block succeeds.

    A symbolic link stays, and its target is replaced. Run as root, the new file keeps the owner of the old one.

    Raises:
        OSError: it cannot be written.
    """
    old = _status(path)  # the kernel follows the link first, so that fs.protected_symlinks applies
    target = Path(os.path.realpath(path))
    part = target.with_name(f".{target.name[:_NAME_CHARS_KEPT]}.{secrets.token_hex(4)}")
    try:
        descriptor = os.open(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(path)) from None
    try:
        yield part
        if old is not None and os.geteuid() == 0:
            with suppress(PermissionError):  # a file system without owners, or NFS with root_squash
                os.fchown(descriptor, old.st_uid, old.st_gid)
        os.fsync(descriptor)
        part.replace(target)
        _sync_directory(target.parent)
    finally:
        os.close(descriptor)
        part.unlink(missing_ok=True)


@contextmanager
def for_directory_owner(directory: Path) -> Iterator[None]:
    """Run as root, give what the block creates in a directory to the directory's owner, also if the block fails.

    A directory that the block creates goes to the owner of its nearest existing parent. Links are not followed.

    Raises:
        OSError: the owner cannot be changed.
    """
    top = Path(os.path.realpath(directory))
    while not top.parent.exists():
        top = top.parent
    owner = (top if top.exists() else top.parent).stat()
    if os.geteuid() != 0 or owner.st_uid == 0:
        yield
        return
    existing = {inode for inode, _, _ in _files_of_root(top)}
    try:
        yield
    finally:
        for inode, name, parent in _files_of_root(top):
            if inode not in existing:
                os.chown(name, owner.st_uid, owner.st_gid, dir_fd=parent, follow_symlinks=False)


def ownership_advice(directory: Path) -> str:
    """A line for the user if root has filled a directory that belongs to root; otherwise empty."""
    if os.geteuid() != 0 or directory.stat().st_uid != 0:
        return ""
    return f"The files belong to root. If the service runs as another user: chown -R USER: {directory}"


def _files_of_root(top: Path) -> Iterator[tuple[tuple[int, int], str, int]]:
    """Device and inode, name, and the open parent directory. A file with several hard links may be anyone's."""
    if not top.is_dir():
        return
    for _, _, names, parent in os.fwalk(top, topdown=False):
        for name in (*names, "."):
            with suppress(FileNotFoundError):
                found = os.stat(name, dir_fd=parent, follow_symlinks=False)
                if found.st_uid == 0 and (name == "." or found.st_nlink == 1):
                    yield (found.st_dev, found.st_ino), name, parent


def _status(path: Path) -> os.stat_result | None:
    try:
        return path.stat()
    except FileNotFoundError:
        return None


def _sync_directory(directory: Path) -> None:
    with suppress(PermissionError):  # a drop box, which can be written but not read
        descriptor = os.open(directory, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
