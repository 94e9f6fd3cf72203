"""The nats-py client, extended to deliver messages as bytes and to attribute permissions errors.

The library parses headers into a dictionary, which loses repeated names, passes each message through a queue and a
task, and ends the connection on subjects that the server accepts. This module overrides methods that the library does
not document; `tests/bridges/nats` runs them against a real server.
"""

import asyncio
import codecs
import re
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

import nats.errors
from nats.aio.msg import Msg
from nats.aio.subscription import Subscription
from nats.protocol.parser import Parser

from rmb_peer.transport.nats_tls import TlsEnforcingClient

INVALID_BYTE = "\x1a"
"""Escape character before the hex digits of non-UTF-8 subject bytes. No valid subject has a control character."""

_VIOLATION = re.compile(rb"-ERR 'Permissions Violation for (Publish|Subscription) to \"((?:[^\"\\]|\\.)*)\"")


class Raw(NamedTuple):
    """An unparsed NATS message. `size_bytes` is the size that JetStream counts against a pull's byte limit."""

    subject: str
    reply: str
    headers: bytes
    payload: bytes
    size_bytes: int = 0


class Denial(NamedTuple):
    """A publish or a subscription that the server rejected for lack of permission."""

    is_publish: bool
    subject: str

    def __str__(self) -> str:
        action = "publish" if self.is_publish else "subscribe"
        return f"permissions violation: allow the bridge's NATS user to {action} to {self.subject}"


def _mark_invalid(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeDecodeError)
    return INVALID_BYTE + error.object[error.start : error.end].hex(), error.end


_MARK_INVALID = "rmb-nats-subject"
codecs.register_error(_MARK_INVALID, _mark_invalid)


class _Parser(Parser):
    """NATS protocol parser that splits message lines at spaces only, as the server does. nats-py parses the rest."""

    def __init__(self, client: "Client") -> None:
        super().__init__(client)
        self._client = client
        self._input = bytearray()

    async def parse(self, data: bytes = b"") -> None:
        buffer = self._input
        buffer += data
        while (end := buffer.find(b"\r\n")) >= 0:
            line, start = bytes(buffer[:end]), end + 2
            if not line.startswith((b"MSG ", b"HMSG ")):
                del buffer[:start]
                if violation := _VIOLATION.match(line):
                    subject = re.sub(r'\\(["\\])', r"\1", violation[2].decode(errors="replace"))
                    self._client.deny(Denial(violation[1] == b"Publish", subject))
                else:
                    await super().parse(line + b"\r\n")
                continue
            try:
                operation, name, number, *rest = line.split(b" ")
                sid, stop = int(number), start + int(rest.pop())
                middle = start + int(rest.pop()) if operation == b"HMSG" else start
            except (ValueError, IndexError):
                raise nats.errors.ProtocolError from None
            if len(buffer) < stop + 2:
                return
            with memoryview(buffer) as view:
                headers, payload = bytes(view[start:middle]), bytes(view[middle:stop])
            del buffer[: stop + 2]
            await self._client._process_msg(sid, name, rest[0] if rest else b"", payload, headers)


class Client(TlsEnforcingClient):
    """A nats-py client whose `take` subscriptions bypass the library's queues, tasks and header parsing.

    Attributes:
        on_denied: callbacks for each permissions error; they must be quick and not raise.
    """

    def __init__(self) -> None:
        super().__init__()
        self._ps = _Parser(self)
        self._handlers: dict[int, Callable[[Raw], None]] = {}
        self._releasing: set[asyncio.Task[None]] = set()
        self.on_denied: set[Callable[[Denial], None]] = set()

    async def take(self, subject: str, taker: Callable[[Raw], None]) -> Subscription:
        """Subscribe to `subject` and call `taker` with each raw message. `taker` must be quick and not raise."""
        subscription = await self.subscribe(subject, cb=_ignore)
        if subscription._id in self._subs:  # the library swallows cancellations, so it may be released by now
            self._handlers[subscription._id] = taker
        return subscription

    def release(self, subject: str, taker: Callable[[Raw], None] | None = None) -> None:
        """Unsubscribe a `take` subscription, even a cancelled one. This does not wait, so it cannot be interrupted."""
        for subscription in self._subs.values():
            if subscription.subject == subject and taker in (None, self._handlers.get(subscription._id, taker)):
                task = asyncio.create_task(self._unsubscribe(subscription))
                self._releasing.add(task)
                task.add_done_callback(self._releasing.discard)

    async def _unsubscribe(self, subscription: Subscription) -> None:
        with suppress(nats.errors.Error, OSError):  # the connection has ended, and the subscription with it
            await subscription.unsubscribe()
        self._handlers.pop(subscription._id, None)

    async def _process_msg(self, sid: int, subject: bytes, reply: bytes, data: bytes, headers: bytes) -> None:
        taker = self._handlers.get(sid)
        if taker is None:
            await super()._process_msg(sid, subject, reply, data, headers)
        else:
            size_bytes = len(subject) + len(reply) + len(headers) + len(data)
            name, inbox = subject.decode(errors=_MARK_INVALID), reply.decode(errors=_MARK_INVALID)
            taker(Raw(name, inbox, headers, data, size_bytes))

    async def write(self, commands: bytes) -> None:
        """Send raw NATS protocol commands."""
        await self._send_command(commands)
        if self._flush_queue is not None and self._flush_queue.empty():
            await self._flush_pending()

    def is_request_inbox(self, subject: str) -> bool:
        """Return whether this is the subscription on which `request` receives its responses."""
        return self._resp_sub_prefix is not None and subject == f"{self._resp_sub_prefix.decode()}*"

    def deny(self, denial: Denial) -> None:
        """Report a permissions error to the `on_denied` callbacks."""
        for callback in tuple(self.on_denied):
            callback(denial)
        if self.is_request_inbox(denial.subject):  # the next request subscribes again
            self.release(denial.subject)
            self._resp_sub_prefix = None


async def _ignore(message: Msg) -> None:
    """Do nothing: a placeholder for the callback that nats-py requires and `take` bypasses."""
