"""Opens the port or Unix socket of an application's login."""

import errno
import os
import socket
import stat
from contextlib import ExitStack, suppress
from pathlib import Path

from rmb_peer.runtime.files.directory_owner import as_owner, output_name
from rmb_peer.runtime.network.address import parse_address

_KEEPALIVE = {"TCP_KEEPIDLE": 30, "TCP_KEEPINTVL": 10, "TCP_KEEPCNT": 3}
"""Ends the blocking pop of a host that has vanished. Accepted connections inherit these options."""


def listen(address: str, group: int | None, data: Path) -> socket.socket:
    """Return a listening socket. Root opens it as the owner of the directory `data`, who can choose the address.

    Raises:
        OSError, ValueError: the address cannot be used.
    """
    with as_owner(data), ExitStack() as on_failure:
        if group is None:
            host, port = parse_address(address)
            family = socket.AF_INET6 if ":" in host else socket.AF_INET
            made = socket.create_server((host, port), family=family, dualstack_ipv6=host == "::")
            on_failure.enter_context(made).setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for option in _KEEPALIVE.keys() & vars(socket).keys():
                made.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), _KEEPALIVE[option])
        else:
            made = on_failure.enter_context(socket.socket(socket.AF_UNIX))
            remove_unused(address, data)
            with output_name(Path(address)) as name:
                _bind(made, name or Path(address), group)
        on_failure.pop_all()
    return made


def file_at(address: str) -> tuple[int, int] | None:
    """Return the device and inode of a Unix socket's file; `None` for a port, or if no file can be found there."""
    with suppress(OSError):
        if address.startswith("/"):
            found = Path(address).lstat()
            return found.st_dev, found.st_ino
    return None


def remove_unused(address: str, data: Path) -> None:
    """Remove the file at `address`, if it is a socket on which nothing listens."""
    if not address.startswith("/"):
        return
    with suppress(OSError), as_owner(data), output_name(Path(address)) as name, socket.socket(socket.AF_UNIX) as probe:
        path = name or Path(address)
        probe.setblocking(False)
        if stat.S_ISSOCK(path.lstat().st_mode) and probe.connect_ex(str(path)) == errno.ECONNREFUSED:
            path.unlink()


def _bind(made: socket.socket, path: Path, group: int) -> None:
    before = os.umask(0o007)  # a later chmod would follow a link that has replaced the socket
    try:
        made.bind(str(path))
    finally:
        os.umask(before)
    try:
        if path.lstat().st_gid != group:
            os.lchown(path, -1, group)
    except OSError:
        path.unlink()
        raise ValueError(
            f"the gateway's user is not in the group {group}: give the socket's directory that group and mode 2750"
        ) from None
    made.listen()
