"""Request mode (`-r`): sends a request and prints the replies (spec remaphore 7, 14)."""

import asyncio
import hashlib
import secrets
import sys
import time
from typing import Any

from rmb_peer.remaphore.core import replies, subjects, wire
from rmb_peer.remaphore.core.envelopes import Refused, open_reply
from rmb_peer.remaphore.core.settings import Peer, Settings
from rmb_peer.remaphore.core.text import to_text
from rmb_peer.remaphore.diagnostics import StderrWriter
from rmb_peer.remaphore.links import Connection, Dialer, Lost
from rmb_peer.remaphore.sending import Outgoing, PendingPublish, timed_out
from rmb_peer.remaphore.timeouts import RunDeadlines

TELL_AFTER_S = 5.0
"""Delay after which a request without a timeout (`-t`) prints the peers that have not replied yet."""

REPLIES_MAX = 100_000
"""Maximum number of distinct replies that one request accepts. Further replies are ignored.

Each accepted reply is remembered in order to skip duplicates. The limit is an estimate.
"""


class Printer:
    """A printer of replies to stdout, with one write per reply so that replies never interleave."""

    def __init__(self) -> None:
        self._separator = secrets.token_hex(16)
        self._out = None if sys.stdout is None else sys.stdout.buffer  # `None` if closed by the parent process
        self._terminal = sys.stdout is not None and sys.stdout.isatty()
        self.count = 0

    def reply(self, name: bytes, payload: bytes) -> None:
        """Print the reply from peer `name`, with its payload trimmed."""
        self._write(replies.printed(name, payload, self._separator, self._terminal))

    def text(self, name: bytes, text: bytes) -> None:
        """Print `text` to stdout in the layout used for a reply from peer `name`, without trimming its whitespace."""
        self._write(replies.block(name, text, self._separator, self._terminal))

    def _write(self, block: bytes) -> None:
        if self._out is not None:
            self._out.write(block)
            self._out.flush()
        self.count += 1


class ReplyCollector:
    """The collector of one request's replies: it verifies and prints them, and tracks which peers have yet to reply.

    Attributes:
        question: the uuid that a reply must carry to count as a reply to this request.
    """

    def __init__(self, settings: Settings, expected: list[Peer], printer: Printer, notes: StderrWriter) -> None:
        self._settings = settings
        self.expected = expected
        self._printer = printer
        self._notes = notes
        self._seen: set[bytes] = set()
        self.question = b""
        self.complete = asyncio.Event()
        self.failure: OSError | None = None

    def arrived(self, encoded: bytes) -> None:
        """Verify a reply that arrived from NATS as the wire bytes `encoded`, and print it unless it is a duplicate."""
        if self.complete.is_set():
            return  # replies after the last expected one are dropped (section 7)
        try:
            message = open_reply(self._settings, encoded, time.time_ns())
        except Refused as error:
            self._notes.log(f"Message error: {error}")
            return
        digest = hashlib.sha256(encoded).digest()
        if digest in self._seen or len(self._seen) >= REPLIES_MAX:
            return  # drop exact duplicates
        self._seen.add(digest)
        peer = self._settings.peer(message.sender)
        assert peer is not None  # open_reply looked it up
        if peer.binds_answers and message.uuid != self.question:
            self._notes.log("Message error: the reply belongs to another request")
            return
        try:
            self._printer.reply(peer.destination, message.payload)
        except OSError as error:  # stdout was closed by its reader
            self.failure = error
            self.complete.set()
        entry = next((entry for entry in self.expected if entry.public == message.sender), None)
        if entry is not None:
            self.expected.remove(entry)
        if not self.expected:
            self.complete.set()


async def request(
    outgoing: Outgoing, dialer: Dialer, timeout_ns: int, expected: list[Peer], notes: StderrWriter
) -> int:
    """Publish a request (`-r`) and print replies until all expected peers have replied or the timeout expires.

    Returns:
        0 if there was a reply, else 1.

    Raises:
        LinkError: the request could not be published.
        BrokenPipeError: stdout was closed by its reader.
    """
    deadlines = RunDeadlines(timeout_ns)
    sending = PendingPublish(outgoing, notes)
    printer = Printer()
    answers = ReplyCollector(outgoing.settings, expected, printer, notes)
    reporting = asyncio.ensure_future(_report_missing(answers, notes)) if deadlines.end_s is None else None
    was_lost = False
    try:
        while not answers.complete.is_set():
            limit_s = deadlines.end_s if sending.published else deadlines.publish_s
            connection = None
            try:
                async with asyncio.timeout_at(limit_s) as limit:
                    connection = await dialer.dial()
                    await _subscribe_and_publish(sending, connection, answers, outgoing.settings)
                    if was_lost:
                        notes.log("Connected again")
                    limit.reschedule(deadlines.end_s)
                    await _wait(connection, answers)
            except Lost as error:
                notes.log(f"Connection lost: {error}")
                was_lost = True
            except TimeoutError:
                break
            finally:
                if connection is not None:
                    await connection.close()
    finally:
        if reporting is not None:
            reporting.cancel()
    if answers.failure is not None:
        raise answers.failure
    if not sending.published:
        raise sending.unconfirmed(timed_out(dialer))
    if answers.expected:
        notes.say(f"no response in time from: {_names(answers.expected)}")
    return 0 if printer.count else 1


async def _subscribe_and_publish(
    sending: PendingPublish, connection: Connection, answers: ReplyCollector, settings: Settings
) -> None:
    encoded = sending.encoded or sending.sign()
    answers.question = wire.name_of_question(encoded)
    await connection.subscribe(subjects.reply_subject(settings.subject, encoded), answers.arrived)
    if sending.published:
        await connection.flush()
    else:
        await sending.publish(connection)


async def _wait(connection: Connection, answers: ReplyCollector) -> None:
    complete = asyncio.ensure_future(answers.complete.wait())
    try:
        both: list[asyncio.Future[Any]] = [complete, connection.lost]
        await asyncio.wait(both, return_when=asyncio.FIRST_COMPLETED)
    finally:
        complete.cancel()
    if not answers.complete.is_set():
        raise Lost(connection.why_lost)


async def _report_missing(answers: ReplyCollector, notes: StderrWriter) -> None:
    await asyncio.sleep(TELL_AFTER_S)
    notes.say(f"waiting without a limit (no -t) for: {_names(answers.expected)}")


def _names(peers: list[Peer]) -> str:
    return ", ".join(to_text(peer.destination) for peer in peers)
