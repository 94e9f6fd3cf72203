"""A member's Unix socket server for local programs. Each request is one JSON object or one plain line."""

import asyncio
import base64
from collections.abc import Awaitable
from contextlib import suppress
from typing import Any, Protocol

import orjson

from rmb_peer.px.api.clients import Clients, Lines, Outcome
from rmb_peer.px.api.formats import as_json
from rmb_peer.px.api.lines import json_line
from rmb_peer.px.core.events import Agreed, Busy
from rmb_peer.px.core.state import Era
from rmb_peer.px.core.submissions import BATCH_MAX
from rmb_peer.px.settings import Settings
from rmb_peer.px.storage.history import History
from rmb_peer.px.transport.streams import a_task_each
from rmb_peer.runtime.files.line_splitter import LineSplitter
from rmb_peer.runtime.network.unix_socket import socket_address

READ_BYTES = 256 << 10
ID_CHARACTERS_MAX = 128
SEQ_MAX = 1 << 62
LAST_ANSWERS_S = 60.0
"""Seconds for which pending responses are still sent to a client that has half-closed its connection."""

_ESCAPED = len(r"\u0000")
_USAGE = (
    f'expected {{"id": "…", "seq": 1, "data": "…"}}, or "base64" for "data"; '
    f"an id has 1 to {ID_CHARACTERS_MAX} characters"
)


class MemberOperations(Protocol):
    """The member operations that the socket server needs: linearizable reads and admin requests."""

    def read(self) -> Awaitable[int]:
        """Return a position in the log that is at or after every message committed before this call (a linearizable
        read).
        """
        ...

    def operate(self, question: dict[str, Any]) -> dict[str, Any] | None:
        """Execute an operator's request, such as reporting the status or changing the voters, and return the response;
        None if `question` is of another kind.
        """
        ...


async def serve_socket(settings: Settings, clients: Clients, history: History, member: MemberOperations) -> None:
    """Serve local clients on the member's Unix socket until cancelled.

    Raises:
        OSError: the socket cannot be created.
    """

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            with suppress(OSError):  # the client disconnected
                await _ClientConnection(writer, clients, history, member, settings.message_bytes_max).serve(reader)
        finally:
            writer.close()

    with a_task_each(serve) as begin, socket_address(settings.socket) as address:
        server = await asyncio.start_unix_server(begin, address, limit=READ_BYTES)  # replaces a stale socket
        try:
            settings.socket.chmod(0o600)
            await asyncio.Event().wait()
        finally:
            server.close()
            settings.socket.unlink(missing_ok=True)


class _ClientConnection:
    """One client connection. Consecutive messages that arrive together are submitted as one batch."""

    def __init__(
        self, writer: asyncio.StreamWriter, clients: Clients, history: History, member: MemberOperations, bytes_max: int
    ) -> None:
        self._writer = writer
        self._clients = clients
        self._history = history
        self._member = member
        self._bytes_max = bytes_max
        self._too_long = f"a message may have at most {bytes_max} bytes"
        self._lines = Lines(clients)
        # of the first message in `_collected`; "" for plain lines
        self._client = ""
        self._seq = 0
        self._collected: list[bytes] = []

    async def serve(self, reader: asyncio.StreamReader) -> None:
        splitter = LineSplitter(_ESCAPED * (self._bytes_max + 1024))
        chunk = b"begin"
        while chunk:
            chunk = await reader.read(READ_BYTES)
            read = b""  # all read requests in this chunk share one result
            for line in splitter.feed(chunk):
                request = _object(line)
                if request is None:
                    self._collect("", 0, line)
                elif "seq" in request:
                    self._handle_submit(request)
                elif "follow" in request:
                    self._submit_collected()
                    await self._follow(request["follow"], request.get("cluster") or "", reader)
                elif "read" in request:
                    self._submit_collected()
                    read = read or json_line({"number": await self._member.read()})
                    self._write(read)
                else:
                    answer = self._member.operate(request)
                    self._write(json_line({"error": _USAGE} if answer is None else answer))
            self._submit_collected()
            self._clients.hurry()
            await self._writer.drain()
            await self._lines.window.wait_below()
        async with asyncio.timeout(LAST_ANSWERS_S):
            await self._lines.window.wait_below(1)

    def _write(self, data: bytes) -> None:
        if not self._writer.is_closing():
            self._writer.write(data)

    async def _follow(self, first: object, cluster: object, reader: asyncio.StreamReader) -> None:
        """Send a client the committed messages from log position `first` on, until the client closes its side of the
        connection (`reader`).

        `first` and the cluster id `cluster` come unchecked from the client's request; a wrong type gets an error
        response.
        """
        if type(first) is not int or type(cluster) is not str:
            self._write(json_line({"error": 'expected {"follow": 1}, with the number of the first message'}))
            return

        async def stream() -> None:
            self._history.sent[self] = max(0, first - 1)
            try:
                with suppress(OSError):
                    async for portion in self._history.follow(max(1, first), cluster):
                        self._write(as_json(portion))
                        await self._writer.drain()
                        if not isinstance(last := portion[-1], Era):
                            self._history.sent[self] = last.last
            finally:
                self._history.sent.pop(self, None)
                self._writer.close()

        streaming = asyncio.ensure_future(stream())
        try:
            while await reader.read(READ_BYTES):
                pass
        finally:
            streaming.cancel()

    def _handle_submit(self, request: dict[str, Any]) -> None:
        client = request.get("id")
        seq = request["seq"]
        text = request.get("data")
        if not (
            type(client) is str and 0 < len(client) <= ID_CHARACTERS_MAX and type(seq) is int and 0 < seq < SEQ_MAX
        ):
            self._write(json_line({"error": _USAGE}))
        elif type(text) is str:
            self._collect(client, seq, text.encode())
        else:
            try:
                self._collect(client, seq, base64.b64decode(request["base64"], validate=True))
            except (KeyError, TypeError):
                self._write(json_line({"seq": seq, "error": _USAGE}))
            except ValueError:
                self._write(json_line({"seq": seq, "error": "base64 is not valid Base64"}))

    def _collect(self, client: str, seq: int, data: bytes) -> None:
        if len(data) > self._bytes_max:
            self._write(json_line({"seq": seq, "error": self._too_long} if client else {"error": self._too_long}))
            return
        count = len(self._collected)
        if not 0 < count < BATCH_MAX or client != self._client or (client and seq != self._seq + count):
            self._submit_collected()
            self._client = client
            self._seq = seq
        self._collected.append(data)

    def _submit_collected(self) -> None:
        data, self._collected = self._collected, []
        if data and self._client:
            close = self._lines.window.open(data)

            def tell(outcome: Outcome) -> None:
                close()
                self._write(_encode_outcome(outcome))

            self._clients.submit(self._client.encode(), self._seq, data, tell)
        elif data:
            self._lines.add(data, lambda numbers: self._write(b"ok %d\n" * len(numbers) % numbers))


def _encode_outcome(outcome: Outcome) -> bytes:
    seqs = range(outcome.submission.seq, outcome.submission.last + 1)
    if isinstance(outcome, Agreed):
        lines = b"".join([b'{"seq":%d,"number":%d}\n' % pair for pair in zip(seqs, outcome.numbers, strict=True)])
        return lines.replace(b":0}", b":null}")
    reason = {"busy": True} if isinstance(outcome, Busy) else {"expected": outcome.expected}
    return b"".join(json_line({"seq": seq, **reason}) for seq in seqs)


def _object(line: bytes) -> dict[str, Any] | None:
    """Parse a client's line as a JSON object. Return None for any other line, which is a plain message to submit."""
    if not line.startswith(b"{"):
        return None
    try:
        content: dict[str, Any] = orjson.loads(line)
    except orjson.JSONDecodeError:
        return None
    return content
