"""Root takes the rights of a directory's owner before it works there, because that user can redirect any name in it.

Only the effective ids change, so the owner can neither trace nor signal the process. They change for all threads.
"""

import errno
import os
import pwd
import stat
import sys
import threading
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from rmb_peer.runtime.configuration.setting_values import variable
from rmb_peer.runtime.files.roots_data import holds_roots_data, warn_of_user

STAY_ROOT = "RMB_STAY_ROOT"
"""The environment variable that, set to 1, keeps root's rights in every directory."""

DESCRIPTORS = Path("/proc/self/fd")
"""On Linux, a name for each open file that no other user can redirect."""

_LINKS_MAX = 40
_NO_GROUP = 65534
_PR_SET_PDEATHSIG = 1
_PR_GET_PDEATHSIG = 2
_RUNS_AS_OWNER = threading.Event()
_ENTER = getattr(os, "O_PATH", os.O_RDONLY) | os.O_DIRECTORY | os.O_NOFOLLOW


class OwnerCannot(PermissionError):
    """A directory's owner lacks a right that root's command needs. `strerror` says what to do."""

    def __str__(self) -> str:
        return f"cannot use {self.filename}: {self.strerror}"


class Owner(NamedTuple):
    """A user other than root."""

    name: str
    user: int
    group: int
    groups: list[int]

    def become_for_good(self) -> None:
        """Give up root's rights permanently."""
        os.setgroups(self.groups)
        os.setgid(self.group)
        os.setuid(self.user)


class _Place(NamedTuple):
    """How far root can follow a path: to an open `directory` and the `rest` below it, perhaps a user's link."""

    directory: int
    rest: list[str]
    status: os.stat_result
    is_link: bool


def owner_of(path: Path) -> Owner | None:
    """Return the user as whom root works at `path`; None if there is none, or if this process is not root.

    That is the first user who controls a link on the way, or else the owner of the last directory that exists.
    On its own existing data, which that user could not open, root stays root.
    """
    if not _is_root():
        return None
    with _followed(path) as place:
        owner = _owner(place.status)
    return None if owner is None or _stays_root(path, owner) else owner


def _stays_root(data: Path, user: Owner) -> bool:
    """Return whether `data` holds root's data. If so, warn that `user` has a say in it."""
    with _followed(data, all_of_roots=True) as place:
        is_roots = not place.rest and holds_roots_data(place.directory)
    if is_roots:
        warn_of_user(user.name, data.absolute())
    return is_roots


def author_of(settings: Path) -> Owner | None:
    """Return the user who controls an existing file; None if that is root, or if this process is not root."""
    return (owner_of(settings) or _owner(settings.stat())) if _is_root() else None


def check_chosen_data(settings: Path, data: Path) -> None:
    """Keep a user's settings file from choosing a directory in which root would work with its own rights.

    A directory that already holds root's data is allowed.

    Raises:
        ValueError: it does; the message follows the file's name.
    """
    author = author_of(settings)
    if author is None:
        return
    with _followed(data) as place:
        is_allowed = _owner(place.status) is not None or _stays_root(data, author)
    if not is_allowed:
        raise ValueError(
            f"can be changed by the user {author.name}, but names root's directory {str(data)!r} for its data. Give "
            f"both to the same user, or set {STAY_ROOT}=1 if you trust that user with root's rights"
        )


@contextmanager
def as_owner(directory: Path, writes: Iterable[str] = ()) -> Iterator[Owner | None]:
    """Run a block with the rights of `owner_of(directory)`, and yield that user.

    The block must import nothing, since that user may be unable to read the installation. `writes` are glob
    patterns of the files in `directory` that the user must be able to change.

    Raises:
        OwnerCannot: the user lacks a right, or root may not change its user.
    """
    with _acting_as(owner := owner_of(directory), directory):
        if owner is not None and directory.exists():
            for path in (path for pattern in writes for path in directory.glob(pattern)):
                _require(path, os.R_OK | os.W_OK)
        yield owner


@contextmanager
def _acting_as(owner: Owner | None, directory: Path) -> Iterator[None]:
    """Like `as_owner`, for a user that `owner_of(directory)` has returned."""
    if owner is None:
        yield
        return
    try:
        with _keeping_death_signal(), ExitStack() as back:
            for change, new, old in (
                (os.setgroups, owner.groups, os.getgroups()),
                (os.setegid, owner.group, os.getegid()),
                (os.seteuid, owner.user, 0),
            ):
                try:
                    change(new)  # type: ignore[arg-type]  # each function has its own kind of value
                except OSError:  # a container without the capability, or without that user
                    raise PermissionError(errno.EPERM, "this process may not change its user") from None
                back.callback(change, old)  # type: ignore[arg-type]
            yield
    except PermissionError as error:
        advice = (
            f"{error.strerror}. Root works in {directory} as the user {owner.name}, who controls it. Give that user "
            f"access, or set {STAY_ROOT}=1 if you trust that user with root's rights"
        )
        raise OwnerCannot(error.errno, advice, error.filename or str(directory)) from None


@contextmanager
def running_as_owner(directory: Path, writes: Iterable[str] = ()) -> Iterator[Owner | None]:
    """Like `as_owner`, for a whole program: it may import modules, and use `reading_settings`."""
    with as_owner(directory, writes) as owner, ExitStack() as back:
        if owner is not None:
            for path in (sys.prefix, os.__file__, __file__):
                _require(Path(path), os.R_OK)
            if directory.exists():
                _require(directory, os.W_OK)
            _RUNS_AS_OWNER.set()
            back.callback(_RUNS_AS_OWNER.clear)
        yield owner


@contextmanager
def reading_settings() -> Iterator[None]:
    """Inside `running_as_owner`, let this thread read settings and keys as root. It has no effect outside Linux."""
    if not (_RUNS_AS_OWNER.is_set() and sys.platform == "linux"):
        yield
        return
    import ctypes

    change = ctypes.CDLL(None).setfsuid
    before = change(0)
    try:
        yield
    finally:
        change(before)


@contextmanager
def output_name(path: Path) -> Iterator[Path | None]:
    """Protect the writing of one file that the operator has named.

    For root in a user's directory, yield a name whose directories cannot be replaced; the caller must not follow a
    link at its end. Otherwise yield None. If the path leads through a user's link, the block has that user's rights.
    """
    if not _is_root():
        yield None
        return
    with _followed(path) as place:
        owner = _owner(place.status)
        if owner and not place.is_link and len(place.rest) == 1 and DESCRIPTORS.is_dir():
            try:
                yield DESCRIPTORS / str(place.directory) / place.rest[0]
            except OSError as error:
                if str(error.filename).startswith(str(DESCRIPTORS)):
                    error.filename = str(path)
                raise
        else:
            with _acting_as(owner, path.parent):
                yield None


def open_output(path: str | Path, flags: int, mode: int = 0o666) -> int:
    """Like `os.open`, for a file that the operator has named and that is written in place; see `output_name`."""
    with output_name(Path(path)) as name:
        return os.open(name, flags | os.O_NOFOLLOW, mode) if name else os.open(path, flags, mode)


def _is_root() -> bool:
    return os.geteuid() == 0 and variable(STAY_ROOT) != "1"


def _require(path: Path, rights: int) -> None:
    if not os.access(path, rights, effective_ids=True):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(path))


def _owner(status: os.stat_result) -> Owner | None:
    if status.st_uid == 0:
        return None
    try:
        account = pwd.getpwuid(status.st_uid)
    except KeyError:  # a container's user
        return Owner(str(status.st_uid), status.st_uid, status.st_gid or _NO_GROUP, [])
    return Owner(account.pw_name, account.pw_uid, account.pw_gid, os.getgrouplist(account.pw_name, account.pw_gid))


@contextmanager
def _followed(path: Path, *, all_of_roots: bool = False) -> Iterator[_Place]:
    """Follow `path` through open directories, so that a rename meanwhile cannot hide a user's link.

    Root's link in a user's directory counts as that user's, unless `all_of_roots` is set.
    """
    rest = list(path.parts)
    links = 0
    link = None
    directory = os.open(path.anchor or ".", _ENTER)
    try:
        while rest and link is None and links < _LINKS_MAX:
            try:
                found = os.lstat(rest[0], dir_fd=directory)
                controlling = (found,) if all_of_roots else (found, os.fstat(directory))
                if not stat.S_ISLNK(found.st_mode):
                    directory, parent = os.open(rest[0], _ENTER, dir_fd=directory), directory
                    os.close(parent)
                    del rest[0]
                elif (link := next((one for one in controlling if one.st_uid), None)) is None:
                    target = os.readlink(rest[0], dir_fd=directory)
                    after = os.lstat(rest[0], dir_fd=directory)
                    if (after.st_ino, after.st_ctime_ns) == (found.st_ino, found.st_ctime_ns):  # else look again
                        rest[:1] = Path(target).parts
                    links += 1
            except OSError:  # missing, or no directory
                break
        yield _Place(directory, rest, link or os.fstat(directory), link is not None)
    finally:
        os.close(directory)


@contextmanager
def _keeping_death_signal() -> Iterator[None]:
    """Restore the signal that this process gets when its parent dies, which Linux forgets at a change of user."""
    import ctypes

    with ExitStack() as back:
        if sys.platform == "linux":
            prctl = ctypes.CDLL(None).prctl
            number = ctypes.c_int()
            prctl(_PR_GET_PDEATHSIG, ctypes.byref(number), 0, 0, 0)
            back.callback(prctl, _PR_SET_PDEATHSIG, number.value, 0, 0, 0)
        yield
