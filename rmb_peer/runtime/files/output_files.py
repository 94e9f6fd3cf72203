"""Safe output files for commands: atomic writes, no overwriting of unrelated files, correct ownership."""

import errno
import os
import secrets
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from rmb_peer.runtime.files.directory_owner import DESCRIPTORS, output_name
from rmb_peer.runtime.files.disk_sync import sync_file

_NAME_CHARS_KEPT = 40
"""Maximum number of characters copied from an output file's name into the name of its temporary file.

The limit keeps the temporary name within 255 bytes.
"""


class WrongFile(OSError):
    """The output path given to a command-line tool is unsuitable, for example because it holds an unrelated file.

    `strerror` gives the reason.
    """

    def __init__(self, path: Path, reason: str) -> None:
        super().__init__(None, reason, str(path))

    def __str__(self) -> str:
        return f"{self.filename}: {self.strerror}"


def check_file_name(path: Path) -> None:
    """Reject `-` as an output path, because the user would expect it to mean standard output.

    Raises:
        WrongFile: the path is `-`.
    """
    if str(path) == "-":
        raise WrongFile(path, "this command cannot write to standard output; give a file name")


def check_output(path: Path, kind: str, is_kind: Callable[[Path], bool]) -> None:
    """Check that writing to `path` would not overwrite unrelated data.

    The path must be unused, an empty file, or a file of the kind that will be written. Symbolic links are followed.

    Args:
        path: as the user gave it.
        kind: a description of the expected file for the error message, such as `a backup of a relay`.
        is_kind: returns whether an existing regular file is of that kind.

    Raises:
        WrongFile: something else exists at the path.
        OSError: the path cannot be examined.
    """
    check_file_name(path)
    found = _status(path)
    if found is not None and not (stat.S_ISREG(found.st_mode) and (not found.st_size or is_kind(path))):
        raise WrongFile(path, f"it exists and is not {kind}; choose another name")


@contextmanager
def replacing(path: Path, mode: int = 0o600) -> Iterator[Path]:
    """Yield an empty temporary file that is synced and atomically replaces `path` if the block succeeds.

    If `path` is a symbolic link, its target is replaced. When run as root, the new file keeps the old one's owner.

    Raises:
        OSError: the file cannot be written.
    """
    with output_name(path) as name:
        old = _status(path)  # the kernel follows the link first, so that fs.protected_symlinks applies
        target = name or Path(os.path.realpath(path))
        part = _temporary_name(target)
        try:
            descriptor = os.open(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
        except OSError as error:
            raise OSError(error.errno, error.strerror, str(path)) from None
        try:
            yield DESCRIPTORS / str(descriptor) if name else part
            if old is not None and os.geteuid() == 0:
                with suppress(PermissionError):  # a file system without owners, or NFS with root_squash
                    os.fchown(descriptor, old.st_uid, old.st_gid)
            sync_file(descriptor)
            part.replace(target)
            sync_directory(target.parent)
        finally:
            os.close(descriptor)
            part.unlink(missing_ok=True)


def create_file(path: Path, content: bytes, *, owner: os.stat_result | None = None) -> None:
    """Write a new file with mode 0600, and sync it. After a power cut it is complete or absent.

    When run as root, the file gets the user and group of `owner`.

    Raises:
        OSError: the file exists already, or cannot be written.
    """
    try:
        with output_name(path) as name:
            _check_unused(target := name or path)
            part = _temporary_name(target)
            descriptor = os.open(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
            try:
                with os.fdopen(descriptor, "wb") as file:
                    if owner is not None and owner.st_uid and os.geteuid() == 0:
                        with suppress(PermissionError):  # as in `replacing`
                            os.fchown(descriptor, owner.st_uid, owner.st_gid)
                    file.write(content)
                    file.flush()
                    sync_file(descriptor)
                try:
                    os.link(part, target, follow_symlinks=False)  # unlike a rename, it replaces nothing
                except OSError:  # the name is taken, or the file system has no hard links
                    _check_unused(target)
                    part.rename(target)
            finally:
                part.unlink(missing_ok=True)
            sync_directory(target.parent)
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(path)) from None


def make_directory(directory: Path, mode: int = 0o700) -> None:
    """Create a directory and its parents if they are missing, so that they survive a power cut."""
    missing = [] if directory.is_dir() else [directory, *(path for path in directory.parents if not path.exists())]
    for path in reversed(missing):
        with output_name(path) as name:
            (name or path).mkdir(mode if path == directory else 0o777, exist_ok=True)
        sync_directory(path.parent)


def ownership_advice(directory: Path) -> str:
    """Return a message that the files in `directory` belong to root, with the `chown` command to change that.

    This matters if the service runs as another user. Return an empty string unless this process runs as root and root
    owns the directory.
    """
    if os.geteuid() != 0 or directory.stat().st_uid != 0:
        return ""
    return f"The files belong to root. If the service runs as another user: chown -R USER: {directory}"


def _status(path: Path) -> os.stat_result | None:
    try:
        return path.stat()
    except FileNotFoundError:
        return None


def _temporary_name(path: Path) -> Path:
    return path.with_name(f".{path.name[:_NAME_CHARS_KEPT]}.{secrets.token_hex(4)}")


def _check_unused(path: Path) -> None:
    if os.path.lexists(path):
        raise OSError(errno.EEXIST, os.strerror(errno.EEXIST))


def sync_directory(directory: Path) -> None:
    """Make the names in a directory survive a power cut."""
    with suppress(PermissionError):  # a drop box, which can be written but not read
        descriptor = os.open(directory, os.O_RDONLY)
        try:
            sync_file(descriptor)
        finally:
            os.close(descriptor)
