"""The wire format of nodes that run the older px implementation: JSON objects ended by a carriage return.

Such a node pings its peers and runs its own Paxos, which can lose votes. Members of this implementation therefore
answer its pings, and ignore its Paxos messages.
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
    """A liveness probe from or to a node of the older px implementation. `message` is free text and is ignored."""

    seqnum: int
    message: str


class Pong(NamedTuple):
    """The response to a `Ping`, with the same sequence number."""

    seqnum: int
    message: str


class OwnPaxos(NamedTuple):
    """A Paxos message from a node of the older px implementation. Members ignore it, so only its type is decoded."""

    kind: str


Content: TypeAlias = Ping | Pong | OwnPaxos


class GuestMessage(NamedTuple):
    """A message to or from a node of the older px implementation. The sender and receiver are not authenticated."""

    sender: str
    receiver: str
    content: Content


class NotUnderstood(ValueError):
    """Error for a message that cannot be decoded from, or encoded in, the JSON format of the older px implementation.

    That implementation skips invalid messages.
    """


def encode(message: GuestMessage) -> bytes:
    """Encode a ping or pong as JSON followed by a carriage return, exactly as the older px implementation does.

    Raises:
        NotUnderstood: the message is a Paxos message, which can only be decoded.
    """
    sender, receiver, content = message
    if isinstance(content, OwnPaxos):
        raise NotUnderstood(content.kind)
    body = {"from": sender, "to": receiver, "content": {type(content).__name__: content._asdict()}}
    return json.dumps(body, separators=(",", ":"), ensure_ascii=False).encode() + END


def decode(data: bytes) -> GuestMessage:
    """Decode one JSON message from a node of the older px implementation, given without its carriage return.

    Raises:
        NotUnderstood: the bytes are not a valid message.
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
    message.encode()  # rejects lone surrogates
    return Ping(seqnum, message) if kind == "Ping" else Pong(seqnum, message)


def _fields(body: Any, *names: str) -> list[Any]:
    """Return the named fields of a JSON object, ignoring others, or the items of the equivalent JSON array."""
    if isinstance(body, list) and len(body) == len(names):
        return body
    if not isinstance(body, dict) or not body.keys() >= set(names):
        raise NotUnderstood("a field is missing")
    return [body[name] for name in names]


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    body = dict(pairs)
    if len(body) < len(pairs):
        raise NotUnderstood("a field is duplicated")
    return body


def _no_constant(name: str) -> None:
    raise NotUnderstood(name)


class Splitter:
    """Incremental parser for the JSON messages that a node of the older px implementation sends.

    It skips oversized messages.

    Attributes:
        invalid: the number of lines that were not valid messages.
    """

    def __init__(self, bytes_max: int = BYTES_MAX, invalid_max: float = inf) -> None:
        """Create a parser with an empty buffer.

        Args:
            bytes_max: longer lines are skipped without being parsed.
            invalid_max: after this many invalid lines, all further input is skipped.
        """
        self.invalid = 0
        self._bytes_max = bytes_max
        self._invalid_max = invalid_max
        self._rest = b""
        self._skips = False

    def feed(self, data: bytes) -> list[GuestMessage]:
        """Append received bytes to the buffer, and return the messages that are now complete.

        Invalid ones are skipped.
        """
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
            self._rest = b""
            self._skips = True
        return messages
