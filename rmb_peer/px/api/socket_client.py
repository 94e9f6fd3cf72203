"""The program's end of a member's socket (docs/guides/px.md), for gateways and relays."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

import orjson
import pybase64

from rmb_peer.runtime.unix_socket import socket_address

AGAIN_S = 0.1
"""Pause before what a busy member did not take is handed in again."""

_READ_BYTES = 1 << 18


class MemberUnavailable(Exception):
    """The member does not run, or refuses. What was handed in may be in the order or not."""


class Forgotten(Exception):
    """The cluster lacks earlier messages of this client, so it takes no later ones.

    Attributes:
        expected: the message that it would take.
    """

    def __init__(self, expected: int) -> None:
        super().__init__(f"the cluster expects message {expected}")
        self.expected = expected


class Agreed(NamedTuple):
    """A message of the log, with the leader's clock and the name of the member that submitted it."""

    number: int
    time_ms: int
    data: bytes
    member: str = ""


class Gap(NamedTuple):
    """Numbers that the member no longer keeps."""

    first: int
    last: int


class MemberSocket:
    """One connection, for one caller at a time. Every call may raise `MemberUnavailable`."""

    def __init__(self, path: Path, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._path = path
        self._reader = reader
        self._writer = writer
        self._unread = bytearray()

    async def status(self) -> dict[str, Any]:
        """What `px status --json` prints."""
        self._send({"status": True})
        return (await self._answers())[0]

    async def read(self) -> int:
        """A number that no message exceeds which was confirmed anywhere before this call. Waits for a majority."""
        self._send({"read": True})
        return int((await self._answers())[0]["number"])

    async def submit(self, client: str, first_seq: int, messages: Sequence[bytes]) -> list[int | None]:
        """Hand in the next messages of a client, or the same ones again, and wait until all are agreed.

        Returns:
            their numbers; `None` for one that was agreed so long ago that its number is forgotten.

        Raises:
            Forgotten: none of them is taken.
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
                for answer in await self._answers():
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
        """Ask for the messages from a number on. After this the connection serves `followed` alone."""
        self._send({"follow": first})

    async def followed(self) -> list[Agreed | Gap]:
        """What has come since the last call, waiting for it. Cancelling loses nothing."""
        found: list[Agreed | Gap] = []
        for line in await self._answers():
            if "gap" in line:
                found.append(Gap(*line["gap"]))
            elif "number" in line:
                data = line["data"].encode() if "data" in line else pybase64.b64decode(line["base64"])
                found.append(Agreed(line["number"], line["time"], data, line.get("from", "")))
        return found

    def _send(self, *questions: dict[str, Any]) -> None:
        """Does not wait for room: the member may read on only when its answers have been read."""
        if self._writer.is_closing():
            raise self._gone()
        self._writer.write(b"\n".join(map(orjson.dumps, questions)) + b"\n")

    async def _answers(self) -> list[dict[str, Any]]:
        """All whole lines that have come, one at least."""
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
            raise MemberUnavailable(f"what answers at {self._path} is no px member") from None
        for answer in answers:
            if "error" in answer:
                raise MemberUnavailable(f"the px member at {self._path} refuses: {answer['error']}")
        return answers

    def _gone(self) -> MemberUnavailable:
        return MemberUnavailable(f"the px member at {self._path} has stopped")


@asynccontextmanager
async def connected(path: Path) -> AsyncIterator[MemberSocket]:
    """A connection to the member that listens there.

    Raises:
        MemberUnavailable: none does.
    """
    try:
        with socket_address(path) as address:
            reader, writer = await asyncio.open_unix_connection(address, limit=_READ_BYTES)
    except OSError as error:
        raise MemberUnavailable(f"no px member answers at {path} ({error.strerror or error})") from None
    try:
        yield MemberSocket(path, reader, writer)
    finally:
        writer.transport.abort()
