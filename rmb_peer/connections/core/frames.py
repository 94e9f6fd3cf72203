"""The formats of connections: the request that opens one, frames between sites, and messages to the own gateway."""

import hashlib
import struct
from enum import IntEnum
from typing import NamedTuple

import orjson

from rmb_peer.protocol.bounded_parser import BoundedParser
from rmb_peer.protocol.names import CONNECTION_SCHEMA
from rmb_peer.protocol.pb.stream_pb2 import ConnectionFrame, StreamError
from rmb_peer.streaming.core.limits import TEXT_CHARS_MAX, UID_CHARS_MAX

SCHEMA = CONNECTION_SCHEMA

ID_BYTES = 16
HEAD_BYTES = 1 + ID_BYTES
"""The size of what precedes a frame in an envelope's payload: its sender's side, and the connection's id."""

FRAME_BYTES_MAX = 256 * 1024
FRESH_S = 0.5

parse_frame = BoundedParser(ConnectionFrame, fields_max=16_384).parse
_RESET_TAG = ConnectionFrame(reset={}).SerializeToString()[:1]
_PARTS_TAG = ConnectionFrame(parts={}).SerializeToString()[:1]
_MESSAGE = struct.Struct(f"!BB{ID_BYTES}sIHH")


class Side(IntEnum):
    """An end of a connection. No frame of a streamed response starts with one of these bytes."""

    CALLER = ord("C")
    SERVICE = ord("S")

    @property
    def other(self) -> "Side":
        """The opposite end."""
        return Side.SERVICE if self is Side.CALLER else Side.CALLER


Key = tuple[Side, bytes, int]


def key_of(side: Side, id_: bytes, twin: int) -> Key:
    """Return what identifies a local end. Callers choose the ids, so a service's end also needs its caller's twin."""
    return side, id_, twin if side is Side.SERVICE else 0


class End(NamedTuple):
    """A local end of a connection.

    Attributes:
        twin: the other end's twin; 0 while a caller waits for its response.
        uid, command: those of the request that has opened the connection.
    """

    side: Side
    id: bytes
    twin: int = 0
    uid: str = ""
    command: str = ""

    @property
    def key(self) -> Key:
        """The end's identity within its site."""
        return key_of(self.side, self.id, self.twin)


class Kind(IntEnum):
    """What a message between a program and its gateway means."""

    FRAME = 1
    """A frame from or for the other end. From a program it also registers the end, and may then be empty."""
    FORGET = 2
    """From a program: the end is closed. If it was complete, the frame is its final acknowledgement."""
    RESET = 3
    """From the gateway: a frame with its own reason for ending the connection."""
    TRUST = 4
    """From a program: the token that permits `ACCEPTS` and `OPEN`."""
    RUNS = 5
    """From a program: the worker `uid` takes the requests for `command` from its list. Its secret follows."""
    ACCEPTS = 6
    """Like `RUNS`, but the worker also takes openings from the socket."""
    STOPS = 7
    """From a program: that worker takes no more requests."""
    OPEN = 8
    """An opening from a caller or for a service, as the JSON of a request."""
    RESPONSE = 9
    """The response to `OPEN`, as JSON. A service that has stopped returns the opening with an empty one."""


NO_END = End(Side.SERVICE, bytes(ID_BYTES))
"""The end in a message that concerns no connection."""


_KINDS = {int(kind): kind for kind in Kind}
_SIDES = {int(side): side for side in Side}


def message_head(kind: Kind, end: End) -> bytes:
    """Return what precedes the frame in a message between a program and its gateway."""
    uid = end.uid.encode()
    command = end.command.encode()
    return _MESSAGE.pack(kind, end.side, end.id, end.twin, len(uid), len(command)) + uid + command


def parse_message(message: memoryview) -> tuple[Kind, End, memoryview]:
    """Split a message between a program and its gateway.

    Raises:
        ValueError: it is malformed.
    """
    if len(message) < _MESSAGE.size:
        raise ValueError("the message is too short")
    kind, side, id_, twin, uid_bytes, command_bytes = _MESSAGE.unpack_from(message)
    if kind not in _KINDS or side not in _SIDES:
        raise ValueError("the message has an unknown kind or side")
    command_at = _MESSAGE.size + uid_bytes
    frame_at = command_at + command_bytes
    uid = str(message[_MESSAGE.size : command_at], "utf-8")
    command = str(message[command_at:frame_at], "utf-8")
    return _KINDS[kind], End(_SIDES[side], id_, twin, uid, command), message[frame_at:]


def worker_id(secret: bytes | memoryview) -> str:
    """Return the id of the worker with this secret. Every application can read ids in Redis."""
    return hashlib.sha256(secret).hexdigest()[:16]


def reset_frame(code: int, text: str) -> bytes:
    """Return the frame that ends a connection with an error."""
    return ConnectionFrame(reset=StreamError(code=code, text=text[:TEXT_CHARS_MAX])).SerializeToString()


def is_reset(frame: bytes | memoryview) -> bool:
    """Return whether a frame is a reset, without parsing it."""
    return frame[:1] == _RESET_TAG


def has_parts(frame: bytes | memoryview) -> bool:
    """Return whether a frame asks for an acknowledgement, without parsing it."""
    return frame[:1] == _PARTS_TAG


def encode_opening(id_: bytes, protocol: str, now_s: float) -> bytes:
    """Return the payload of the request that opens a connection."""
    return orjson.dumps({"id": id_.hex(), "protocol": protocol, "time": round(now_s, 3)})


def decode_opening(payload: bytes) -> tuple[bytes, str]:
    """Return the connection's id and protocol.

    Raises:
        ValueError: the payload is malformed.
    """
    match orjson.loads(payload):
        case {"id": str(id_), "protocol": str(protocol)} if len(bytes.fromhex(id_)) == ID_BYTES:
            return bytes.fromhex(id_), protocol
    raise ValueError("expected `id` and `protocol`")


def is_fresh(opening: bytes, now_s: float) -> bool:
    """Return whether a valid opening was made a moment ago. A wrong clock makes it look old."""
    made_s = orjson.loads(opening).get("time")
    return isinstance(made_s, int | float) and abs(now_s - made_s) < FRESH_S


def fresh_for_s(opening: bytes, now_s: float) -> float:
    """Return the seconds after which `is_fresh` stays false for a valid opening."""
    made_s = orjson.loads(opening).get("time")
    return max(0.0, made_s + FRESH_S - now_s) if isinstance(made_s, int | float) else 0.0


def encode_acceptance(uid: str) -> bytes:
    """Return the payload of the response that accepts a connection. `uid` is the request's."""
    return orjson.dumps({"uid": uid})


def decode_acceptance(payload: bytes) -> str:
    """Return the uid in an acceptance.

    Raises:
        ValueError: the payload is malformed.
    """
    match orjson.loads(payload):
        case {"uid": str(uid)} if 0 < len(uid) <= UID_CHARS_MAX:
            return uid
    raise ValueError("expected `uid`")
