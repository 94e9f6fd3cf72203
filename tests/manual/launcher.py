"""Starts programs from the fork server on behalf of other processes: a shell, or `rmb-peer dev`.

These start `stand_in.py` instead, which imports almost nothing.
"""

import asyncio
import json
import os
import signal
import socket
import sys
from contextlib import asynccontextmanager, suppress

from tests.manual import stand_in
from tests.support.fork_server import REQUEST_BYTES_MAX


def python_of(root):
    """Return the words that replace `python` in `python -m MODULE`, while `launching(root)` is active."""
    return sys.executable, "-I", "-S", stand_in.__file__, str(root / "launcher")


@asynccontextmanager
async def launching(root):
    """Serve the stand-ins. At the end, kill the programs that still run."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(python_of(root)[-1])
        listener.listen()
        listener.setblocking(False)
        async with asyncio.TaskGroup() as tasks:
            accepting = tasks.create_task(_accept(root, listener))
            yield
            accepting.cancel()


async def _accept(root, listener):
    async with asyncio.TaskGroup() as tasks:
        while True:
            connection, _ = await asyncio.get_running_loop().sock_accept(listener)
            tasks.create_task(_launch(root, connection))


async def _launch(root, connection):
    with connection:
        connection.setblocking(True)
        request, files, _, _ = await asyncio.to_thread(socket.recv_fds, connection, REQUEST_BYTES_MAX, 3)
        if not request:  # a signal has ended the stand-in
            return
        connection.setblocking(False)
        process = await _start(root, files, **json.loads(request))
        await asyncio.gather(_forward_signals(connection, process), _report_end(connection, process))


async def _start(root, files, words, **options):
    if words[:3] == ["-m", "rmb_peer", "dev"]:
        words = ["-P", "-m", "tests.manual.forking_dev", root, *words[2:]]
    streams = dict(zip(("stdin", "stdout", "stderr"), files, strict=True))
    process = await asyncio.create_subprocess_exec(sys.executable, *words, start_new_session=True, **streams, **options)
    for file in files:
        os.close(file)
    return process


async def _forward_signals(connection, process):
    """Ctrl-C goes to the whole group, as in a terminal. The program does not outlive its stand-in."""
    try:
        with suppress(ConnectionError):
            while received := await asyncio.get_running_loop().sock_recv(connection, 1):
                _signal(os.killpg if received[0] == signal.SIGINT else os.kill, process, received[0])
    finally:
        _signal(os.killpg, process, signal.SIGKILL)


def _signal(send, process, number):
    if process.returncode is None:
        with suppress(ProcessLookupError):
            send(process.pid, number)


async def _report_end(connection, process):
    code = await process.wait()
    with suppress(ConnectionError):
        connection.send(b"%d" % code)
