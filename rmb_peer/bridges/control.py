"""The Unix socket through which operator commands reach a running bridge: one line of JSON in each direction."""

import asyncio
import errno
import logging
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import orjson

from rmb_peer.bridges.restarts import unexpected
from rmb_peer.protocol.errors import BadRequest, OtherError
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.runtime.files.git_ignore import make_ignored_directory
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.network.unix_socket import socket_address

SOCKET = "bridge.sock"
"""File name of the control socket in the data directory."""

RESPONSE_BYTES_MAX = 64 * 1024 * 1024

CHECK_EVERY_S = 5.0
"""Seconds between checks that a bridge still listens on the control socket."""

Handler = Callable[[dict[str, Any]], Awaitable[dict[str, Any]]]
"""Callback that executes an operator command.

It returns a dictionary with text for the operator under `message`, or raises `BadRequest`.
"""

_LOG = get_logger("bridge")


class NotRunning(OtherError):
    """No bridge listens on the control socket."""


@asynccontextmanager
async def serve_commands(data: Path, handle: Handler) -> AsyncIterator[None]:
    """Serve operator commands on the control socket until the block ends.

    If the data directory is not writable, log a warning and run without the socket.
    """
    server: asyncio.Server | None = None

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            with suppress(OSError):  # the client has disconnected
                writer.write(orjson.dumps(await _execute(reader, handle)) + b"\n")
                await writer.drain()
        finally:
            writer.close()

    async def listen() -> None:
        nonlocal server
        if server is not None:
            server.close()
        with socket_address(data / SOCKET) as address:
            server = await asyncio.start_unix_server(serve, address, start_serving=False)
        (data / SOCKET).chmod(0o600)
        await server.start_serving()

    async def keep_listening() -> None:
        """Take the path back from a second bridge that has used this directory and ended."""
        while True:
            await asyncio.sleep(CHECK_EVERY_S)
            with suppress(OSError):
                if not _has_listener(data / SOCKET):
                    await listen()

    try:
        await asyncio.to_thread(make_ignored_directory, data)
        await listen()
    except OSError as error:
        text = "cannot open the control socket, so operator commands such as `bridge skip` will fail"
        event(_LOG, logging.WARNING, text, path=str(data / SOCKET), reason=error.strerror)
    keeping = asyncio.create_task(keep_listening())
    try:
        yield
    finally:
        await end_tasks([keeping])
        if server is not None:
            server.close()
            with suppress(OSError):
                (data / SOCKET).unlink()


def _has_listener(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX) as probe, socket_address(path) as address:
        probe.setblocking(False)
        return probe.connect_ex(address) not in (errno.ENOENT, errno.ECONNREFUSED)


def reaches_all_users(data: Path) -> bool:
    """Return whether the control socket is there, and no user can read the directory who cannot use the socket."""
    try:
        return not data.stat().st_mode & 0o077 and (data / SOCKET).is_socket()
    except OSError:
        return False


async def _execute(reader: asyncio.StreamReader, handle: Handler) -> dict[str, Any]:
    try:
        line = await reader.readline()
        return await handle(orjson.loads(line)) if line else {}  # `_has_listener` sends nothing
    except BadRequest as error:
        return {"error": str(error), "rejected": True}
    except Exception as error:  # noqa: BLE001 - reported to the operator; the bridge keeps running
        return {"error": unexpected(error), "rejected": False}


async def send_command(data: Path, request: dict[str, Any], timeout_s: float | None = 60.0) -> dict[str, Any]:
    """Send a command to the bridge that runs with this data directory, and return its response.

    Raises:
        NotRunning: there is no such bridge.
        BadRequest: the bridge rejected the command.
        OtherError: the command failed, or there was no response.
    """
    path = data / SOCKET
    try:
        with socket_address(path) as address:
            reader, writer = await asyncio.open_unix_connection(address, limit=RESPONSE_BYTES_MAX)
    except (FileNotFoundError, ConnectionRefusedError):
        raise NotRunning(f"no bridge listens on {path}: start it, or run this command in its directory") from None
    except OSError as error:
        raise OtherError(f"cannot open {path}: {error.strerror}; run this command as the bridge's user") from None
    try:
        async with asyncio.timeout(timeout_s):
            writer.write(orjson.dumps(request) + b"\n")
            response: dict[str, Any] = orjson.loads(await reader.readline())
    except (OSError, ValueError):
        raise OtherError("the bridge did not respond: check `rmb-peer bridge status` before you retry") from None
    finally:
        writer.close()
    if "error" in response:
        raise (BadRequest if response["rejected"] else OtherError)(response["error"])
    return response
