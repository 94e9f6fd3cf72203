"""Starts, instructs and ends the process of `rmb_peer.apps.forwarder`."""

import asyncio
import socket
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import orjson

from rmb_peer.apps.forwarder import LAST_REPLIES_S_MAX, LISTENERS_PER_MESSAGE

REPORT_S_MAX = 20.0

_PROGRAM = "import sys; sys.path.append(sys.argv[1]); from rmb_peer.apps.forwarder import main; main(sys.argv[2])"


class Report(NamedTuple):
    """The connections that have failed since the last report; see `rmb_peer.apps.session.Sessions`."""

    rejected: dict[str, tuple[int, str]]
    refused: dict[str, str]


class ForwarderProcess:
    """A forwarder that has been started."""

    def __init__(self, process: asyncio.subprocess.Process, control: socket.socket) -> None:
        self.process = process
        self._control = control

    @classmethod
    async def start(cls, redis_socket: str) -> "ForwarderProcess":
        """Start a forwarder to the Redis at that path, or raise `OSError`."""
        words = (sys.executable, "-I", "-S", "-c", _PROGRAM, str(Path(__file__).parents[2]), redis_socket)
        ours, theirs = socket.socketpair()
        with ours, theirs:
            ours.setblocking(False)
            process = await asyncio.create_subprocess_exec(
                *words, stdin=theirs.fileno(), stdout=asyncio.subprocess.PIPE
            )
            return cls(process, ours.dup())

    async def apply(self, listeners: list[socket.socket], settings: dict[str, Any]) -> Report:
        """Replace its listeners and settings, and wait until they hold.

        Raises:
            OSError, EOFError: the process has ended or does not respond.
        """
        assert self.process.stdout is not None
        files = [listener.fileno() for listener in listeners]
        for start in range(0, len(files), LISTENERS_PER_MESSAGE):
            socket.send_fds(self._control, [b" "], files[start : start + LISTENERS_PER_MESSAGE])
        async with asyncio.timeout(REPORT_S_MAX):
            await asyncio.get_running_loop().sock_sendall(self._control, orjson.dumps(settings) + b"\n")
            return Report(*orjson.loads(await self.process.stdout.readuntil()))

    async def stop(self) -> None:
        """Let it pass on the last replies, and wait for its end."""
        self._control.close()
        try:
            async with asyncio.timeout(2 * LAST_REPLIES_S_MAX):
                await self.process.communicate()
        except TimeoutError:
            with suppress(ProcessLookupError):
                self.process.kill()
            await self.process.communicate()
