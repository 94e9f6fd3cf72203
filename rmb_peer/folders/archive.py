"""Puts files below a directory, whole and never over another one. All functions block."""

import errno
import fcntl
import os
import secrets
import shutil
import stat
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from hashlib import file_digest
from pathlib import Path

from blake3 import blake3

from rmb_peer.folders.names import OWN_DIRECTORY, with_mark
from rmb_peer.runtime.files.descriptors import opened
from rmb_peer.runtime.files.disk_sync import sync_file

_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY
_STORING = OWN_DIRECTORY, "storing"
_NO_LINKS = errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS
_NAME_ERRORS = errno.ENOTDIR, errno.ELOOP, errno.EINVAL, errno.EILSEQ, errno.ENAMETOOLONG
_MARK_CHARS = 8, 32


class NameUnusable(OSError):
    """No retry can store a file under its name."""


class Replaced(OSError):
    """An archive's directory has gone since the start."""


def trouble_text(error: OSError) -> str:
    """Describe an error of a folder's disk."""
    if isinstance(error, BlockingIOError):
        return "another `rmb-peer watch` has this folder: stop one of them"
    advice = "create or mount it" if isinstance(error, FileNotFoundError) else "check its disk and its permissions"
    if isinstance(error, Replaced):
        advice = "mount its disk; if it is meant to be new, restart this program"
    return f"cannot use {error.filename or 'the folder'} ({error.strerror}): {advice}"


@contextmanager
def directory_below(root: Path, parts: Sequence[str]) -> Iterator[int]:
    """Open a directory, and create what is missing of it below `root`. No link there is followed."""
    with ExitStack() as stack:
        stack.callback(os.close, descriptor := os.open(root, _DIRECTORY))
        for part in parts:
            with suppress(FileExistsError):
                os.mkdir(part, dir_fd=descriptor)
                sync_file(descriptor)
            stack.callback(os.close, descriptor := os.open(part, _DIRECTORY | os.O_NOFOLLOW, dir_fd=descriptor))
        yield descriptor


class Archive:
    """A directory that gets files. Several threads and processes may use it."""

    def __init__(self, root: Path) -> None:
        self.root = root

    def put(self, source: Path, name: str, modified_s: float | None, *, may_link: bool = False) -> str:
        """Store a copy of a file on the disk, and return its name. One with the same content counts as that copy.

        `name` must have no `fault_of`. With `may_link`, the file itself gets the name if it is on the same disk.

        Raises:
            OSError: nothing was stored.
        """
        *parents, part = name.split("/")
        self.require()
        with directory_below(self.root, _STORING) as storing:
            try:
                with directory_below(self.root, parents) as target:
                    stored = None
                    if may_link:
                        with suppress(OSError):  # the copy says what is wrong
                            stored = _give_name(storing, str(source.absolute()), target, part)
                    if stored is None:
                        with _copied(source, storing, modified_s) as copy:
                            stored = _give_name(storing, copy, target, part)
                    sync_file(target)
            except OSError as error:
                if error.errno in _NAME_ERRORS:
                    raise NameUnusable(error.errno, f"a file or link is in its way, or {error.strerror}") from None
                error.filename = str(self.root)
                raise
        return "/".join([*parents, stored])

    def require(self) -> None:
        """Raise `OSError` unless this is a directory that `tidy` has prepared, and not what lies below its disk."""
        if not self.root.joinpath(*_STORING).is_dir():
            raise Replaced(errno.ENOENT, "it is missing, or not the one that it was", str(self.root))

    def tidy(self) -> None:
        """Prepare it at a start, and delete the copies of killed processes. Raises `OSError` if it cannot be used."""
        with directory_below(self.root, _STORING) as storing:
            for name in os.listdir(storing):  # noqa: PTH208 - it is a descriptor
                with suppress(OSError), opened(name, storing) as copy:
                    fcntl.flock(copy, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    os.unlink(name, dir_fd=storing)


@contextmanager
def _copied(source: Path, storing: int, modified_s: float | None) -> Iterator[str]:
    name = secrets.token_hex(16)
    descriptor = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o666, dir_fd=storing)
    try:
        with os.fdopen(descriptor, "wb") as copy, source.open("rb") as file:
            fcntl.flock(copy, fcntl.LOCK_EX)  # against `tidy`
            shutil.copyfileobj(file, copy)
            copy.flush()
            if modified_s is not None:
                os.utime(descriptor, (modified_s, modified_s))
            sync_file(descriptor)
        yield name
    finally:
        with suppress(FileNotFoundError):
            os.unlink(name, dir_fd=storing)


def _give_name(storing: int, source: str, target: int, part: str) -> str:
    """Give a file the name `part`, or one with its hash, so that a repeat finds the same name."""
    if _is_named(storing, source, target, part):
        return part
    digest = _digest(source, storing) or ""
    for name in (part, *(with_mark(part, digest[:count]) for count in _MARK_CHARS)):
        if _is_named(storing, source, target, name) or _digest(name, target) == digest:
            return name
    raise NameUnusable(errno.EEXIST, "other files have all its names")


def _is_named(storing: int, source: str, target: int, name: str) -> bool:
    """Give a file a further name, unless that is taken. Without hard links, it loses the first."""
    try:
        os.link(source, name, src_dir_fd=storing, dst_dir_fd=target)
    except FileExistsError:
        return False
    except OSError as error:
        if error.errno not in _NO_LINKS:
            raise
        fcntl.flock(storing, fcntl.LOCK_EX)  # until it is closed
        with suppress(FileNotFoundError):
            os.lstat(name, dir_fd=target)
            return False
        os.rename(source, name, src_dir_fd=storing, dst_dir_fd=target)
    return True


def _digest(name: str, directory: int) -> str | None:
    """Return the hash of a regular file that can be read."""
    with suppress(PermissionError, FileNotFoundError):
        if stat.S_ISREG(os.lstat(name, dir_fd=directory).st_mode):
            with opened(name, directory) as descriptor, os.fdopen(descriptor, "rb", closefd=False) as file:
                return file_digest(file, blake3).hexdigest()  # type: ignore[arg-type]
    return None
