"""Minimal clients of Redis, px and NATS. Under emulation, importing the usual libraries would double a boot."""

import json
import socket
from collections.abc import Iterator
from pathlib import Path


class Connection:
    def __init__(self, address: Path | int) -> None:
        """Connect to a Unix socket, or to a loopback port."""
        is_port = isinstance(address, int)
        self._socket = socket.socket(socket.AF_INET if is_port else socket.AF_UNIX)
        self._socket.connect(("127.0.0.1", address) if is_port else str(address))
        self._input = self._socket.makefile("rb")

    def _line(self) -> bytes:
        if not (line := self._input.readline()):
            raise ConnectionError(f"{type(self).__name__} has closed the connection")
        return line.rstrip()

    def _body(self, size: bytes) -> bytes:
        return self._input.read(int(size) + 2)[:-2]


class Redis(Connection):
    def call(self, *words):
        encoded = [str(word).encode() for word in words]
        self._socket.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(w), w) for w in encoded))
        return self._reply()

    def _reply(self):
        line = self._line()
        kind, rest = line[:1], line[1:]
        if kind == b"-":
            raise ConnectionError(f"Redis: {rest.decode()}")
        if kind == b"*":
            return [self._reply() for _ in range(int(rest))]
        return (self._body(rest) if kind == b"$" else rest).decode()


class Px(Connection):
    def send(self, **request) -> None:
        self._socket.sendall(json.dumps(request).encode() + b"\n")

    def receive(self) -> dict:
        return json.loads(self._line())

    def last_number(self) -> int:
        self.send(read=True)
        return self.receive()["number"]


class Nats(Connection):
    def __init__(self, port: int) -> None:
        super().__init__(port)
        self._inbox = f"_INBOX.{self._socket.getsockname()[1]}"
        login = json.dumps({"verbose": False, "headers": True, "no_responders": True})
        self._socket.sendall(f"CONNECT {login}\r\nSUB {self._inbox} 1\r\n".encode())

    def request(self, subject: str, text: str) -> dict:
        self._socket.sendall(f"PUB {subject} {self._inbox} {len(text)}\r\n{text}\r\n".encode())
        response = json.loads(next(self.payloads()) or '{"error": "no responders"}')
        if "error" in response:
            raise ConnectionError(f"NATS, {subject}: {response['error']}")
        return response

    def consume(self, reader: "Nats", stream: str, start: str) -> None:
        """Deliver `all` or the `new` messages of a stream to another connection."""
        reader.request(f"$JS.API.STREAM.INFO.{stream}", "")  # the server has its subscription after this
        config = {"deliver_subject": reader._inbox, "deliver_policy": start, "ack_policy": "none", "mem_storage": True}
        self.request(f"$JS.API.CONSUMER.CREATE.{stream}", json.dumps({"stream_name": stream, "config": config}))

    def payloads(self) -> Iterator[str]:
        while True:
            kind, *words = self._line().split()
            if kind == b"PING":
                self._socket.sendall(b"PONG\r\n")
            elif kind in (b"MSG", b"HMSG"):
                yield self._body(words[-1])[int(words[-2]) if kind == b"HMSG" else 0 :].decode()
