"""Async client for a member's Unix socket (docs/reference/px.md), used by gateways and relays."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

import orjson
import pybase64

from rmb_peer.runtime.network.unix_socket import socket_address

AGAIN_S = 0.1
"""Delay before resubmitting messages that a busy member rejected."""

_READ_BYTES = 1 << 18


class MemberUnavailable(Exception):
    """The member is not running or rejected the request. Submitted messages may or may not have been committed."""


class Forgotten(Exception):
    """The cluster rejected a submission because it has no record of the client's earlier sequence numbers.

    Attributes:
        expected: the sequence number that the cluster expects next.
    """

    def __init__(self, expected: int) -> None:
        super().__init__(f"the cluster expects message {expected}")
        self.expected = expected


class Agreed(NamedTuple):
    """A message that is committed to the px log, with its position (`number`), the leader's timestamp and the name of
    the member that submitted it.
    """

    number: int
    time_ms: int
    data: bytes
    member: str = ""


class Gap(NamedTuple):
    """Notice that a reader has missed the messages numbered `first` to `last` in the px log.

    The member has already deleted those messages.
    """

    first: int
    last: int


class MemberSocket:
    """A connection to a member's socket, for one caller at a time. Every call may raise `MemberUnavailable`."""

    def __init__(self, path: Path, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._path = path
        self._reader = reader
        self._writer = writer
        self._unread = bytearray()

    async def status(self) -> dict[str, Any]:
        """Return the member's status, as printed by `px status --json`."""
        self._send({"status": True})
        return (await self._read_responses())[0]

    async def read(self) -> int:
        """Return a position in the log that is at or after every message committed before this call (a linearizable
        read).

        Waits for a majority of the voters.
        """
        self._send({"read": True})
        return int((await self._read_responses())[0]["number"])

    async def submit(self, client: str, first_seq: int, messages: Sequence[bytes]) -> list[int | None]:
        """Append messages to the replicated log, and wait until all are committed.

        The messages get the sequence numbers from `first_seq` on. With the id `client`, these identify a resubmitted
        message as a duplicate.

        Returns:
            each message's number in the log; `None` for a duplicate that is so old that its number is no longer stored.

        Raises:
            Forgotten: the cluster expects an earlier sequence number and accepted none of the messages.
        """
        numbers: dict[int, int | None] = {}
        while len(numbers) < len(messages):
            unanswered = len(messages) - len(numbers)
            self._send(
                *(
                    {"id": client, "seq": seq, "base64": pybase64.b64encode_as_string(data)}
                    for seq, data in enumerate(messages, first_seq)
                    if seq not in numbers
                )
            )
            expected = first_seq
            while unanswered:
                for answer in await self._read_responses():
                    unanswered -= 1
                    if "number" in answer:
                        numbers[answer["seq"]] = answer["number"]
                    expected = min(expected, answer.get("expected", expected))
            if expected < first_seq and not numbers:
                raise Forgotten(expected)
            if len(numbers) < len(messages):
                await asyncio.sleep(AGAIN_S)
        return [numbers[seq] for seq in sorted(numbers)]

    def follow(self, first: int) -> None:
        """Subscribe to the log's committed messages from number `first` on.

        Read the messages with `followed`. After this call, the connection cannot be used for other requests.
        """
        self._send({"follow": first})

    async def followed(self) -> list[Agreed | Gap]:
        """Wait for and return the next committed messages of the subscription that `follow` started. Safe to cancel.

        A `Gap` stands for messages that the member no longer retains.
        """
        found: list[Agreed | Gap] = []
        for line in await self._read_responses():
            if "gap" in line:
                found.append(Gap(*line["gap"]))
            elif "number" in line:
                data = line["data"].encode() if "data" in line else pybase64.b64decode(line["base64"])
                found.append(Agreed(line["number"], line["time"], data, line.get("from", "")))
        return found

    def _send(self, *questions: dict[str, Any]) -> None:
        """Write requests to the socket as JSON lines, without waiting for the write buffer to empty.

        Waiting could deadlock, because the member may stop reading until its responses have been read.
        """
        if self._writer.is_closing():
            raise self._gone()
        self._writer.write(b"\n".join(map(orjson.dumps, questions)) + b"\n")

    async def _read_responses(self) -> list[dict[str, Any]]:
        """Wait for at least one response line, and return all complete responses received."""
        piece = b""
        while b"\n" not in piece:
            try:
                piece = await self._reader.read(_READ_BYTES)
            except OSError:
                raise self._gone() from None
            if not piece:
                raise self._gone()
            self._unread += piece
        *lines, self._unread = self._unread.split(b"\n")
        try:
            answers = [dict(orjson.loads(line)) for line in lines]
        except (ValueError, TypeError):
            raise MemberUnavailable(f"the server at {self._path} is not a px member") from None
        for answer in answers:
            if "error" in answer:
                raise MemberUnavailable(f"the px member at {self._path} rejected the request: {answer['error']}")
        return answers

    def _gone(self) -> MemberUnavailable:
        return MemberUnavailable(f"the px member at {self._path} has stopped")


@asynccontextmanager
async def connected(path: Path) -> AsyncIterator[MemberSocket]:
    """Connect to the member's Unix socket at `path`, and yield the connection.

    Raises:
        MemberUnavailable: no member listens on the socket.
    """
    try:
        with socket_address(path) as address:
            reader, writer = await asyncio.open_unix_connection(address, limit=_READ_BYTES)
    except OSError as error:
        raise MemberUnavailable(f"cannot connect to a px member at {path} ({error.strerror or error})") from None
    try:
        yield MemberSocket(path, reader, writer)
    finally:
        writer.transport.abort()
