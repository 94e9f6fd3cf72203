"""A simulated source and target. The target answers the JetStream requests of the real code.

Its duplicate window has always passed. `tests/bridges/` checks the same rules on real servers.
"""

import asyncio
from base64 import b64encode
from functools import cache
from typing import NamedTuple

from rmb_peer.bridges.core.headers import serialize
from rmb_peer.bridges.core.positions import Position
from rmb_peer.bridges.core.records import Record, encode, headers_at_target
from rmb_peer.bridges.core.signatures import digest
from rmb_peer.bridges.core.subjects import matches
from rmb_peer.bridges.nats.connection import NO_MESSAGE, JetStreamRefused
from rmb_peer.bridges.nats.cursor import StreamMessage
from rmb_peer.bridges.nats.target import StreamPosition, Target

AUTHOR = bytes(range(32))
CREATED_NS = 1


class Source(NamedTuple):
    records: tuple[Record, ...] = ()
    last: int = 0

    def with_message(self, subject, now_ns):
        record = Record("net", AUTHOR, "S", CREATED_NS, self.last + 1, now_ns, subject, (), b"")
        return Source((*self.records, record), record.sequence)

    def matching(self, filter_, after=0):
        return tuple(one for one in self.records if one.sequence > after and matches(filter_, one.subject))

    def at(self, sequence):
        return Position(CREATED_NS, sequence, sum(one.timestamp_ns for one in self.records if one.sequence == sequence))

    def before(self, time_ns):
        """Return the sequence before the first message from this time on; the last one for 0."""
        return min([self.last, *(one.sequence - 1 for one in self.records if 0 < time_ns <= one.timestamp_ns)])

    def resume(self, position):
        if not position.time_ns:
            return self.at(position.sequence if position.sequence <= self.last else 0)
        return Position(CREATED_NS, min(position.sequence, self.before(position.time_ns + 1)), position.time_ns)


class Write(NamedTuple):
    """A message in the target. A local program's has no `record`."""

    at: int
    time_ns: int
    record: Record | None


class Stream(NamedTuple):
    """The target. Only the referee sees `history`, which includes the removed messages."""

    held: tuple[Write, ...] = ()
    history: tuple[Write, ...] = ()
    last_ns: int = 0
    created_ns: int = 1

    def with_message(self, record, now_ns):
        write = Write(len(self.history) + 1, now_ns, record)
        return Stream((*self.held, write), (*self.history, write), now_ns, self.created_ns)


class Killed(BaseException):
    """The bridge's process ends at once."""


@cache
def proof(record):
    return digest(encode(record))


@cache
def _message(write):
    record = write.record
    headers = headers_at_target(record, proof(record)) if record else ()
    return StreamMessage(write.at, write.time_ns, record.subject if record else "s.local", headers, b"", 0)


def _time(time_ns):
    return f"1970-01-01T00:00:00.{time_ns:09}Z" if time_ns else "0001-01-01T00:00:00Z"


class Machine(Target):
    """The target, its connection and the store of positions during one run of the bridge."""

    has_domain = False

    def __init__(self, stream, saved, now_ns, retention, *, dies_at_write):
        self.connection = self
        self.up = asyncio.Event()
        self.up.set()
        self.stream = stream
        self.saved = dict(saved)
        self.now_ns = now_ns
        self._retention = retention
        self._dies_at_write = dies_at_write

    async def load(self, name):
        return self.saved.get(name)

    async def load_all(self):
        return dict(self.saved)

    async def save(self, name, text):
        if self.up.is_set():
            self.saved[name] = text

    async def client(self):
        return self

    async def api(self, name, request=None):
        if name == "STREAM.NAMES":
            return {"streams": ["T"], "total": 1}
        if name == "STREAM.INFO.T":
            return self._info()
        for one in map(_message, self.stream.held):
            if one.sequence == request["seq"] or (one.sequence > request["seq"] and request.get("next_by_subj") == ">"):
                fields = {"seq": one.sequence, "time": _time(one.timestamp_ns), "subject": one.subject}
                return {"message": fields | {"hdrs": b64encode(serialize(one.headers))}}
        raise JetStreamRefused(NO_MESSAGE, "no message found")

    def _info(self):
        held, history, last_ns, created_ns = self.stream
        first = held[0].at if held else len(history) + 1
        state = {"messages": len(held), "first_seq": first, "last_seq": len(history), "last_ts": _time(last_ns)}
        state["num_deleted"] = len(history) + 1 - first - len(held)
        config = {"retention": self._retention}
        return {"state": state, "config": config, "created": _time(created_ns)}

    async def messages_since(self, place, subjects=">"):
        for one in map(_message, self.stream.held):
            if one.sequence > place.sequence and matches(subjects, one.subject):
                yield one

    async def store(self, records, placement, stop):
        placement.check_stream("T", self.stream.created_ns)
        confirmed = []
        for record, _ in records:
            self.now_ns += 2
            self.stream = self.stream.with_message(record, self.now_ns)
            if self._dies_at_write:
                self.up.clear()
                raise Killed
            confirmed.append((record, StreamPosition("T", len(self.stream.history))))
        yield confirmed
