"""One client for px, its skeleton and JetStream alike: keeps a number of messages open, and counts the answers."""

import secrets
import select
import socket
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from statistics import median

from rmb_peer.runtime.network.unix_socket import socket_address

PAYLOAD = b"x" * 200
PATIENCE_S = 60


class Line:
    """A connection. `questions` makes so many; every good answer holds `good`."""

    def __init__(self, connection: socket.socket, questions: Callable[[int], bytes], good: bytes) -> None:
        self.connection, self.questions, self.good = connection, questions, good
        self.fileno = connection.fileno
        self.asked_s: deque[list] = deque()
        self.unsent = self.rest = b""

    def ask(self, many: int) -> None:
        if many:
            self.asked_s.append([time.perf_counter(), many])
            self.unsent += self.questions(many)
        try:
            self.unsent = self.unsent[self.connection.send(self.unsent, socket.MSG_DONTWAIT) :]
        except BlockingIOError:
            return

    def hear(self, took_s: list[float]) -> int:
        data = self.connection.recv(1 << 18)
        whole, _, self.rest = (self.rest + data).rpartition(b"\n")
        assert data and not any(bad in whole for bad in (b"error", b"busy", b"expected", b"-ERR")), whole[:200]
        left = answered = whole.count(self.good)
        while left:
            oldest = self.asked_s[0]
            some = min(left, oldest[1])
            took_s += [time.perf_counter() - oldest[0]] * some
            left, oldest[1] = left - some, oldest[1] - some
            if not oldest[1]:
                self.asked_s.popleft()
        return answered


def to_px(path: Path, reads: bool = False) -> Line:
    connection = socket.socket(socket.AF_UNIX)
    with socket_address(path) as address:
        connection.connect(address)
    form, seqs = b'{"id":"%s","seq":%%d,"data":"%s"}\n' % (secrets.token_hex(8).encode(), PAYLOAD), count(1)
    if reads:
        return Line(connection, lambda many: b'{"read":true}\n' * many, b'"number"')
    return Line(connection, lambda many: b"".join([form % next(seqs) for _ in range(many)]), b'"number"')


def to_jetstream(port: int) -> Line:
    connection, inbox = socket.create_connection(("127.0.0.1", port)), secrets.token_hex(8).encode()
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.sendall(b'CONNECT {"verbose":false}\r\nSUB %s 1\r\n' % inbox)
    message = b"PUB order %s %d\r\n%s\r\n" % (inbox, len(PAYLOAD), PAYLOAD)
    return Line(connection, lambda many: message * many, b'"seq"')


def load(lines: Sequence[Line], open_at_once: int, until: Callable[[float, int], bool]) -> dict[str, float]:
    """Ask until `until(seconds, answers)`, and wait for the last answer. Closes the lines."""
    took_s: list[float] = []
    with ExitStack() as stack:
        began_s, over = time.perf_counter(), False
        for index, line in enumerate(lines):
            stack.enter_context(line.connection)
            line.ask((open_at_once + index) // len(lines))
        while any(line.asked_s for line in lines):
            readable, writable, _ = select.select(lines, [line for line in lines if line.unsent], [], PATIENCE_S)
            assert readable or writable, "no answer"
            for line in writable:
                line.ask(0)
            for line in readable:
                answered = line.hear(took_s)
                over = over or until(time.perf_counter() - began_s, len(took_s))
                line.ask(0 if over else answered)
        per_s = len(took_s) / (time.perf_counter() - began_s)
    return {"count": len(took_s), "per_s": per_s, "p50_ms": 1000 * median(took_s), "max_ms": 1000 * max(took_s)}
