"""A NATS server, and a minimal client that sends subjects and headers as raw bytes, as client libraries do not."""

import base64
import json
import secrets
import signal
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from typing import Any, BinaryIO

from tests.faults.bridges.checker import Message, Run
from tests.faults.bridges.processes import Host, Unavailable, retry
from tests.support.ports import server_port

PASSWORD = "secret"
STREAM_NOT_FOUND = 10059
MESSAGE_NOT_FOUND = 10037
READ_AT_ONCE = 32
_OPTIONS = {
    "user": "admin",
    "pass": PASSWORD,
    "verbose": False,
    "pedantic": False,
    "headers": True,
    "no_responders": True,
}


class Rejected(Unavailable):
    """JetStream responded with an error."""

    def __init__(self, error: dict[str, Any]) -> None:
        super().__init__(error.get("description"))
        self.code = error.get("err_code")


def _receive(connection: socket.socket, reader: BinaryIO) -> tuple[bytes, bytes, bytes]:
    """The subject, the reply subject and the payload of the next message."""
    while line := reader.readline():
        words = line.split()
        if words[0] == b"PING":
            connection.sendall(b"PONG\r\n")
        elif words[0] == b"-ERR":
            raise ConnectionError(line.decode(errors="replace").strip())
        elif words[0] in (b"MSG", b"HMSG"):
            sizes = 2 if words[0] == b"HMSG" else 1
            data = reader.read(int(words[-1]) + 2)[:-2]
            return words[1], b"".join(words[3:-sizes]), data[int(words[-2]) if sizes == 2 else 0 :]
    raise ConnectionError("the server closed the connection")


class NatsServer:
    """A server with two users: `admin` for the campaign and `bridge`."""

    def __init__(self, host: Host, name: str, program: Path, max_payload: int) -> None:
        self.port = server_port()
        self._store = host.directory / name
        self._file = host.directory / f"{name}.conf"
        self._max_payload = max_payload
        self._latest: tuple[dict[str, Any], list[Message]] = ({}, [])
        self._write_configuration({})
        self.process = host.start(name, program, "-c", self._file)

    def stream_directory(self, stream: str) -> Path:
        return self._store / "jetstream" / "$G" / "streams" / stream

    def change_bridge_user(self, settings: dict[str, object]) -> None:
        """Give the bridge's user these settings instead of the usual ones; the server applies them at once."""
        self._write_configuration(settings)
        retry(lambda: self.api("INFO"))  # a server that is still starting would be ended by the signal
        self.process.send_signal(signal.SIGHUP)

    def _write_configuration(self, settings: dict[str, object]) -> None:
        users = [{"user": "admin", "password": PASSWORD}, {"user": "bridge", "password": PASSWORD} | settings]
        configuration = {
            "listen": f"127.0.0.1:{self.port}",
            "max_payload": self._max_payload,
            "jetstream": {"store_dir": str(self._store)},
            "authorization": {"users": users, "timeout": 30},
        }
        new = self._file.with_suffix(".new")  # with an empty file, a starting server would listen on all addresses
        new.write_text(json.dumps(configuration, indent=1))
        new.replace(self._file)

    @contextmanager
    def _subscribed(self, subject: bytes) -> Iterator[tuple[socket.socket, BinaryIO]]:
        try:
            with (
                socket.create_connection(("127.0.0.1", self.port), 20) as connection,
                connection.makefile("rb") as reader,
            ):
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                connection.sendall(b"CONNECT %b\r\nSUB %b 1\r\n" % (json.dumps(_OPTIONS).encode(), subject))
                yield connection, reader
        except (OSError, ValueError) as error:
            raise Unavailable(f"{self.process.name}: {error}") from None

    def request(self, subject: bytes, payload: bytes = b"", header_block: bytes = b"") -> dict[str, Any]:
        """Send a request or a message to JetStream, and return its response."""
        inbox = b"_INBOX.campaign.%d" % threading.get_ident()
        if header_block:
            head = b"HPUB %b %b %d %d" % (subject, inbox, len(header_block), len(header_block) + len(payload))
        else:
            head = b"PUB %b %b %d" % (subject, inbox, len(payload))
        with self._subscribed(inbox) as (connection, reader):
            connection.sendall(b"%b\r\n%b%b\r\n" % (head, header_block, payload))
            response = json.loads(_receive(connection, reader)[2].decode(errors="replace"))
        if "error" in response:
            raise Rejected(response["error"])
        return response

    def api(self, name: str, body: dict[str, object] | None = None) -> dict[str, Any]:
        return self.request(f"$JS.API.{name}".encode(), json.dumps(body).encode() if body else b"")

    def delete_stream(self, stream: str) -> None:
        try:
            self.api(f"STREAM.DELETE.{stream}")
        except Rejected as error:
            if error.code != STREAM_NOT_FOUND:
                raise

    def state(self, stream: str, **question: object) -> dict[str, Any]:
        """The state of a stream, which is empty if it does not exist."""
        try:
            return self.api(f"STREAM.INFO.{stream}", question)["state"]
        except Rejected as error:
            if error.code == STREAM_NOT_FOUND:
                return {"messages": 0, "first_seq": 0, "last_seq": 0}
            raise

    def read(self, stream: str, known: list[Message]) -> list[Message]:
        """All messages of a stream, of which the first ones are `known`."""
        state = self.state(stream)
        messages = [one for one in known if state["first_seq"] <= one.sequence <= state["last_seq"]]
        first = messages[-1].sequence + 1 if messages else max(1, state["first_seq"])
        questions = [{"seq": sequence} for sequence in range(first, state["last_seq"] + 1)]
        return [*messages, *self._get(stream, questions)]

    def scan(self, stream: str, subject: str, known: list[Message]) -> list[Message]:
        """The `known` messages, and all later ones that match a filter."""
        messages = list(known)
        question = {"seq": messages[-1].sequence + 1 if messages else 1, "next_by_subj": subject}
        while found := self._get(stream, [question]):
            messages += found
            question["seq"] = messages[-1].sequence + 1
        return messages

    def latest(self, stream: str) -> list[Message]:
        """The last message of each subject."""
        state = self.state(stream, subjects_filter=">")
        if self._latest[0] != state:
            questions = [{"last_by_subj": subject} for subject in state.get("subjects", ())]
            self._latest = (state, self._get(stream, questions))
        return self._latest[1]

    def _get(self, stream: str, questions: list[dict[str, Any]]) -> list[Message]:
        """The messages that exist, in order. One connection asks for several, or a long stream would take minutes."""
        messages = []
        for start in range(0, len(questions), READ_AT_ONCE):
            bodies = [json.dumps(question) for question in questions[start : start + READ_AT_ONCE]]
            inbox = f"_INBOX.reader.{secrets.token_hex(8)}"
            requests = [f"PUB $JS.API.STREAM.MSG.GET.{stream} {inbox} {len(body)}\r\n{body}\r\n" for body in bodies]
            with self._subscribed(inbox.encode()) as (connection, reader):
                connection.sendall("".join(requests).encode())
                responses = [json.loads(_receive(connection, reader)[2].decode(errors="replace")) for _ in bodies]
            for response in responses:
                if stored := response.get("message"):
                    block, payload = (base64.b64decode(stored.get(part, "")) for part in ("hdrs", "data"))
                    messages.append(message_of(stored["seq"], stored["subject"].encode(), block, payload))
                elif response["error"].get("err_code") != MESSAGE_NOT_FOUND:
                    raise Rejected(response["error"])
        return sorted(messages, key=lambda message: message.sequence)

    def work(self, stream: str, consumer: str) -> Iterator[Run]:
        """Take the waiting jobs from a consumer, and acknowledge each after the caller has seen it."""
        inbox = f"_INBOX.worker.{secrets.token_hex(8)}"
        pull = '{"batch": 100000, "no_wait": true}'
        request = f"PUB $JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer} {inbox} {len(pull)}\r\n{pull}\r\n"
        with self._subscribed(inbox.encode()) as (connection, reader):
            connection.sendall(request.encode())
            while True:
                subject, reply, _ = _receive(connection, reader)
                if not reply:
                    return
                _, kind, serial = subject.decode().split(".")
                yield Run(kind, int(serial), int(reply.split(b".")[7]) / 10**9)
                connection.sendall(b"PUB %b 0\r\n\r\n" % reply)

    @contextmanager
    def responder(self, subject: str, response: bytes) -> Iterator[None]:
        """Run a plain service that responds to every message on a subject."""
        stopped = threading.Event()

        def serve() -> None:
            while not stopped.wait(0.2):
                with suppress(Unavailable), self._subscribed(subject.encode()) as (connection, reader):
                    connection.settimeout(2)
                    while not stopped.is_set():
                        if reply := _receive(connection, reader)[1]:
                            connection.sendall(b"PUB %b %d\r\n%b\r\n" % (reply, len(response), response))

        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield
        finally:
            stopped.set()
            thread.join()


def message_of(sequence: int, subject: bytes, header_block: bytes, payload: bytes) -> Message:
    """A message for the checker. JetStream's API shows bytes that are not UTF-8 in a subject as U+FFFD."""
    return Message(sequence, subject.decode(errors="replace").encode(), header_block, sha256(payload).hexdigest())
