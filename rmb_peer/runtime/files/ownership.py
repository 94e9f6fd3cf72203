"""Checks that a path which the user did not name is not under the control of another user of the machine.

Root, this user and the user who ran `sudo` are trusted.
"""

import os
import stat
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from rmb_peer.runtime.configuration.setting_values import variable


def foreign_control(directory: Path, files: Iterable[Path]) -> str:
    """Return how another user can change `directory` or one of `files`; an empty string if none can.

    Missing paths are skipped. The parent may be shared if it has the sticky bit, as /tmp has.
    """
    directory = directory.absolute()
    for path in (directory.parent, directory, *files):
        with suppress(OSError):
            if not (is_trusted(path.lstat().st_uid) and is_trusted((status := path.stat()).st_uid)):
                return f"{path} belongs to another user"
            if is_shared(status) and not (path == directory.parent and status.st_mode & stat.S_ISVTX):
                return f"other users can write to {path}"
    return ""


def planted(path: Path) -> str:
    """Return a description if `path` belongs to another user and is in a shared directory; else an empty string.

    Any user could have created such a path. Elsewhere, another owner is usual: the account that runs a service.
    """
    try:
        is_planted = not is_trusted(path.lstat().st_uid) and is_shared(path.absolute().parent.stat())
    except OSError:
        return ""
    return f"{path.absolute()} belongs to another user, in a directory that others can write to" if is_planted else ""


def is_trusted(user: int) -> bool:
    """Return whether a user id is that of root, of this user, or of the user who ran `sudo`."""
    return str(user) in ("0", str(os.getuid()), variable("SUDO_UID"))


def is_shared(status: os.stat_result, right: int = stat.S_IWOTH) -> bool:
    """Return whether users other than the owner and root have `right`, which is `S_IWOTH`, `S_IROTH` or `S_IXOTH`.

    A group of the owner alone does not count.
    """
    if status.st_mode & right:
        return True
    if not status.st_mode & (right << 3) or status.st_gid == 0:  # the same right of the group
        return False
    import grp
    import pwd

    try:
        group = grp.getgrgid(status.st_gid)
        owner = pwd.getpwuid(status.st_uid).pw_name
    except KeyError:
        return status.st_gid != status.st_uid  # a container's user, which has no name
    return group.gr_name != owner or not set(group.gr_mem) <= {owner}
