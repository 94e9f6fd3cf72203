"""Where the Unix socket of an embedded Valkey is, and whether a client can trust it."""

from contextlib import suppress
from pathlib import Path

from rmb_peer.runtime.files.directory_owner import owner_of
from rmb_peer.runtime.files.ownership import planted
from rmb_peer.store.url import socket_url

_SOCKET_PATH_CHARS_MAX = 100  # sun_path holds 108 bytes on Linux and 104 on macOS


def url_in(folder: Path) -> str:
    """Return the Unix socket URL of the embedded server in `folder`, whether or not it is running."""
    return socket_url(socket_path(folder.resolve()))


def checked_url_in(folder: Path) -> str:
    """Return `url_in(folder)` for a client that is about to connect.

    Raises:
        ValueError: another user could have put the socket there.
    """
    if reason := planted_socket(socket_path(folder.resolve()), folder):
        raise ValueError(f"{reason}: if it is the right server's, give --redis {url_in(folder)}")
    return url_in(folder)


def planted_socket(socket: Path, folder: Path) -> str:
    """Return why the socket of the server in `folder` may be another user's; else an empty string.

    The socket of a directory with a long path is in the shared directory for temporary files.
    """
    if not folder.is_absolute() and (reason := planted(folder)):
        return reason
    if (owner := owner_of(folder)) and (socket.is_symlink() or owner_of(folder.resolve()) != owner):
        return f"the user {owner.name} controls a link on the way to {socket}"
    with suppress(OSError):
        if socket.lstat().st_uid == folder.stat().st_uid:
            return ""
    return "" if socket.parent == folder.resolve() else planted(socket)


def socket_path(folder: Path) -> Path:
    """Return the path of the socket of the server in `folder`."""
    path = folder / "valkey.sock"
    if len(str(path)) <= _SOCKET_PATH_CHARS_MAX:
        return path
    import hashlib
    import tempfile

    name = hashlib.blake2b(str(folder).encode(), digest_size=8).hexdigest()
    return Path(tempfile.gettempdir()) / f"rmb-valkey-{name}.sock"
