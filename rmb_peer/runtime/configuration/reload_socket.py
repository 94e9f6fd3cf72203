"""The Unix socket through which `reload` reaches a running gateway or relay.

A connection is the request, and a `ReloadResult` in JSON is the response. As with a signal, only the program's own user
and root may ask. Redis is not involved, so no login can cause a reload, and a standby is reached too.

The socket's name holds the process id and digests of the program's paths, so it is found without reading the settings,
which may be invalid. A random end keeps others from taking the name first. On Linux, the socket is abstract: it needs
no writable directory, and disappears with its process.
"""

import asyncio
import hashlib
import json
import logging
import os
import re
import socket
import struct
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import asdict
from pathlib import Path

from rmb_peer.runtime.configuration.reloads import ReloadResult
from rmb_peer.runtime.logs import event, get_logger

IS_ABSTRACT = sys.platform == "linux"
DIRECTORY = Path("/tmp")  # noqa: S108 - for other systems; the socket is private, and its owner is checked
RESPONSE_BYTES_MAX = 1024 * 1024

_CREDENTIALS = struct.Struct("iII")


@asynccontextmanager
async def serving_reloads(
    program: str, paths: Iterable[Path], reload: Callable[[], ReloadResult | Awaitable[ReloadResult]]
) -> AsyncIterator[None]:
    """Serve requests inside the block. A command finds the `program` by either of at most two `paths`."""

    async def respond(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            if not IS_ABSTRACT or _user_of(writer.get_extra_info("socket")) in (0, os.geteuid()):
                started = reload()
                result = started if isinstance(started, ReloadResult) else await started
                if not writer.is_closing():
                    writer.write(json.dumps(asdict(result)).encode())

    pid = os.getpid()
    name = ".".join([f"rmb-reload-{program}.{pid}", _process_digest(pid), *_digests(paths), os.urandom(5).hex()])
    async with AsyncExitStack() as stack:
        try:
            listener = stack.enter_context(socket.socket(socket.AF_UNIX))
            listener.bind(_address(name))
            if not IS_ABSTRACT:
                stack.callback((DIRECTORY / name).unlink, missing_ok=True)
                (DIRECTORY / name).chmod(0o600)
            stack.callback((await asyncio.start_unix_server(respond, sock=listener)).close)
        except OSError as error:
            event(get_logger(program), logging.WARNING, "`reload` will not work: use SIGHUP", reason=str(error))
        yield


def find_sockets(program: str, paths: Iterable[Path], pid: int | None) -> dict[str, int]:
    """Return the process id for the socket name of each `program` with this `pid`, or the first used path.

    Raises:
        OSError: the system's sockets cannot be listed.
    """
    if IS_ABSTRACT:
        listing = Path("/proc/net/unix").read_text("latin-1")
    else:
        listing = "\n".join(path.name for path in DIRECTORY.iterdir())
    found = {one[0]: int(one[1]) for one in re.finditer(rf"rmb-reload-{program}\.([0-9]+)\.[0-9a-f.]+", listing)}
    for wanted in ({_process_digest(pid)} if pid else set(), *(_digests([path]) for path in paths)):
        if names := [name for name in found if wanted.intersection(name.split("."))]:
            return {name: found[name] for name in names}
    return {}


def request_reload(name: str, timeout_s: float) -> ReloadResult:
    """Make the process behind a socket reload, and return its result.

    Raises:
        OSError: the process is gone, belongs to another user (`PermissionError`), or does not respond in time.
        ValueError: its response is incomplete.
    """
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(timeout_s)
        connection.connect(_address(name))
        user = _user_of(connection) if IS_ABSTRACT else (DIRECTORY / name).lstat().st_uid
        if os.geteuid() not in (0, user):
            raise PermissionError
        with connection.makefile("rb") as response:
            return ReloadResult.from_fields(json.loads(response.read(RESPONSE_BYTES_MAX)))


def _address(name: str) -> str:
    return f"\0{name}" if IS_ABSTRACT else str(DIRECTORY / name)


def _user_of(connection: socket.socket) -> int:
    """Return the user id of the process at the other end."""
    if sys.platform != "linux":
        raise NotImplementedError
    return int(_CREDENTIALS.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))[1])


def _digests(paths: Iterable[Path]) -> set[str]:
    """Identify each path, and a link's target, by its directory's inode: containers have equal paths."""
    digests = set()
    for given in paths:
        with suppress(OSError):
            for path in (given.absolute(), Path(os.path.realpath(given))):
                parent = path.parent.stat()
                digests.add(_digest(f"{parent.st_dev} {parent.st_ino} {path.name}"))
    return digests


def _process_digest(pid: int) -> str:
    """Identify a process by its namespace too: containers that share a network have equal process ids."""
    return _digest(f"{Path(os.path.realpath('/proc/self/ns/pid')).name} {pid}")


def _digest(text: str) -> str:
    return hashlib.sha256(os.fsencode(text)).hexdigest()[:10]
