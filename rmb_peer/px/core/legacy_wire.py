"""The messages of the original px: one JSON object, ended by a carriage return.

It pings its peers, and has a Paxos of its own that loses votes. We answer the first and never the second.
"""

import json
from math import inf
from typing import Any, NamedTuple, TypeAlias

END = b"\r"
BYTES_MAX = 1 << 20
SEQNUM_MAX = (1 << 64) - 1
PAXOS = (
    "PaxosLeaderElectionRequest",
    "PaxosLeaderElectionReply",
    "PaxosLivenessNotification",
    "PaxosKnowledgeStateUpdate",
    "PaxosProposeRequest",
    "PaxosProposeReply",
)


class Ping(NamedTuple):
    """Are you there? `message` is free text that nobody reads."""

    seqnum: int
    message: str


class Pong(NamedTuple):
    """The answer, with the same number."""

    seqnum: int
    message: str


class OwnPaxos(NamedTuple):
    """A message of its Paxos, of this kind."""

    kind: str


Content: TypeAlias = Ping | Pong | OwnPaxos


class GuestMessage(NamedTuple):
    """What one node says to another; nothing proves the names."""

    sender: str
    receiver: str
    content: Content


class NotUnderstood(ValueError):
    """The original skips such a message, too."""


def encode(message: GuestMessage) -> bytes:
    """The bytes that the original writes.

    Raises:
        NotUnderstood: messages of its Paxos are read, never written.
    """
    sender, receiver, content = message
    if isinstance(content, OwnPaxos):
        raise NotUnderstood(content.kind)
    body = {"from": sender, "to": receiver, "content": {type(content).__name__: content._asdict()}}
    return json.dumps(body, separators=(",", ":"), ensure_ascii=False).encode() + END


def decode(data: bytes) -> GuestMessage:
    """A message without its end.

    Raises:
        NotUnderstood: it is none.
    """
    try:
        body = json.loads(data.decode(), object_pairs_hook=_object, parse_constant=_no_constant)
        sender, receiver, content = _fields(body, "from", "to", "content")
        if not (isinstance(sender, str) and isinstance(receiver, str) and isinstance(content, dict)):
            raise NotUnderstood("a field has the wrong type")
        [(kind, fields)] = content.items()
        (sender + receiver).encode()
        return GuestMessage(sender, receiver, _content(kind, fields))
    except (ValueError, RecursionError) as error:
        raise NotUnderstood(str(error)) from None


def _content(kind: str, fields: Any) -> Content:
    if kind in PAXOS:
        return OwnPaxos(kind)
    if kind not in ("Ping", "Pong"):
        raise NotUnderstood(f"unknown kind {kind!r}")
    seqnum, message = _fields(fields, "seqnum", "message")
    if type(seqnum) is not int or not 0 <= seqnum <= SEQNUM_MAX or not isinstance(message, str):
        raise NotUnderstood("a field has the wrong type")
    message.encode()  # a lone surrogate is no text
    return Ping(seqnum, message) if kind == "Ping" else Pong(seqnum, message)


def _fields(body: Any, *names: str) -> list[Any]:
    """The fields of an object, which may have others; or of its short form, an array."""
    if isinstance(body, list) and len(body) == len(names):
        return body
    if not isinstance(body, dict) or not body.keys() >= set(names):
        raise NotUnderstood("a field is missing")
    return [body[name] for name in names]


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    body = dict(pairs)
    if len(body) < len(pairs):
        raise NotUnderstood("a field is there twice")
    return body


def _no_constant(name: str) -> None:
    raise NotUnderstood(name)


class Splitter:
    """Cuts a stream into messages. What is too long is skipped up to its end.

    Attributes:
        invalid: the number of lines that were not messages.
    """

    def __init__(self, bytes_max: int = BYTES_MAX, invalid_max: float = inf) -> None:
        """Skip lines longer than `bytes_max` without parsing them, and all input after `invalid_max` invalid lines."""
        self.invalid = 0
        self._bytes_max = bytes_max
        self._invalid_max = invalid_max
        self._rest = b""
        self._skips = False

    def feed(self, data: bytes) -> list[GuestMessage]:
        """The messages that are whole now and can be understood."""
        *whole, self._rest = (self._rest + data).split(END)
        messages = []
        for text in whole:
            if self.invalid >= self._invalid_max:
                break
            if not self._skips and len(text) <= self._bytes_max:
                try:
                    messages.append(decode(text))
                except NotUnderstood:
                    self.invalid += 1
            self._skips = False
        if len(self._rest) > self._bytes_max:
            self._rest, self._skips = b"", True
        return messages
