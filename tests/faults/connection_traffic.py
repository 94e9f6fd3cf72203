"""A site's TCP client and server. The site's `worker.py` runs `forward` and `serve --tcp` between them."""

import asyncio
from contextlib import suppress
from random import Random

from tests.faults.extension_checker import CLEAN, RESET, Connection, History, Transfer
from tests.support.ports import server_port

VARIABLE = "FAULTS_CONNECTIONS"
"""For the worker: the port to listen on, the port of the server, and the other site's twin id."""

OPEN_MAX = 4
GAP_S = 0.5
PIECE_BYTES, PIECE_S = 20_000, 0.1
"""The pace of a sender, so that the longer connections live through several faults."""

SIZES = (0, 1, 5000, 100_000, 1_000_000)


def content(key: str, direction: str, size: int) -> bytes:
    return Random(f"{key} {direction}").randbytes(size)


async def receive(reader: asyncio.StreamReader, expected: bytes, transfer: Transfer) -> None:
    """Compare what arrives with what the other end sends, and record how it ends."""
    try:
        while data := await reader.read(2**16):
            transfer.is_prefix &= data == expected[transfer.received : transfer.received + len(data)]
            transfer.received += len(data)
        transfer.ending = CLEAN
    except OSError:
        transfer.ending = RESET


async def _send(writer: asyncio.StreamWriter, data: bytes) -> None:
    with suppress(OSError):  # the reader reports it
        for start in range(0, len(data), PIECE_BYTES):
            writer.write(data[start : start + PIECE_BYTES])
            await writer.drain()
            await asyncio.sleep(PIECE_S)
        writer.write_eof()


class ConnectionSite:
    """A client sends its key in one line. Then both ends send the bytes that follow from the key, and half-close."""

    def __init__(self, name: str, receiver: int, seed: int, own: History, other: History) -> None:
        self._name, self._own, self._other = name, own, other
        self._chance = Random(f"{seed} connections {name}")
        self._forward_port, self._server_port = server_port(), server_port()
        self._has_faults, self._is_finished = True, False
        self.environment = {VARIABLE: f"{self._forward_port} {self._server_port} {receiver}"}

    async def run(self) -> None:
        """Work until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            server = await asyncio.start_server(
                lambda *end: tasks.create_task(self._serve(*end)), "127.0.0.1", self._server_port
            )
            try:
                while True:
                    if self._needs_connection():
                        tasks.create_task(self._connect())
                    await asyncio.sleep(GAP_S)
            finally:
                server.close()

    async def finish(self, timeout_s: float) -> None:
        """The faults are over: open connections only until a new one has completed."""
        self._has_faults = False
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not self._own.has_recovered:
                    await asyncio.sleep(GAP_S)
        self._is_finished = True

    def _needs_connection(self) -> bool:
        unfinished = [one for one in self._own.connections.values() if not one.download.ending]
        if self._has_faults:
            return len(unfinished) < OPEN_MAX
        return not (self._is_finished or self._own.has_recovered or any(one.is_late for one in unfinished))

    async def _connect(self) -> None:
        key = f"{self._name}:{len(self._own.connections)}"
        upload, download = (Transfer(self._chance.choice(SIZES) if self._has_faults else 50_000) for _ in range(2))
        self._own.connections[key] = Connection(upload, download, is_late=not self._has_faults)
        try:
            reader, writer = await asyncio.open_connection("127.0.0.1", self._forward_port)
        except OSError:  # the worker is down
            download.ending = RESET
            return
        try:
            writer.write(f"{key}\n".encode())
            sending = _send(writer, content(key, "up", upload.size))
            await asyncio.gather(sending, receive(reader, content(key, "down", download.size), download))
        finally:
            writer.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            line = await reader.readline()
            key = line.decode(errors="replace").removesuffix("\n")
            if (connection := self._other.connections.get(key)) is not None:
                connection.accepted += 1
                sending = _send(writer, content(key, "down", connection.download.size))
                expected = content(key, "up", connection.upload.size)
                await asyncio.gather(sending, receive(reader, expected, connection.upload))
            elif line:
                self._other.unknown.append(key[:50])
        except OSError:  # reset before the key
            pass
        finally:
            writer.close()
