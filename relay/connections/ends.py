"""Reasons for ending a connection, with their close codes."""

from dataclasses import dataclass

from aiohttp import WSCloseCode
from websockets.frames import Opcode

from relay.connections.websocket import BROKEN
from relay.connections.websocket import SUPERSEDED as SUPERSEDED_CODE
from relay.monitoring.metrics import Eviction


@dataclass(frozen=True, slots=True)
class End:
    """The reason why a connection ends, and how to close it.

    Attributes:
        reason: the text for the log and the Close frame.
        eviction: the label for the eviction metric.
        code: the close code to send; `None` if the client is unreachable or sent Close first.
        flush: whether to wait briefly for the client to acknowledge what it has read.
        listen: whether to process frames that the client sent before it received the Close frame.
    """

    reason: str
    eviction: Eviction
    code: int | None = None
    flush: bool = False
    listen: bool = False


LOST = End("connection lost", "closed")
CLIENT_CLOSED = End("closed by the client", "closed")
SILENT = End("ping timed out", "closed")
STUCK = End("client stopped reading", "back_pressure_timeout")
SUPERSEDED = End("superseded by a newer connection", "cancelled", SUPERSEDED_CODE, listen=True)
SHUTDOWN = End("relay is shutting down; retry after 2 s", "cancelled", WSCloseCode.GOING_AWAY, flush=True, listen=True)
NEW_KEY = End(
    "the network has a new key; retry after 2 s", "cancelled", WSCloseCode.GOING_AWAY, flush=True, listen=True
)
NOT_ADMITTED = End("twin is no longer admitted: ask the relay's operator", "cancelled", WSCloseCode.POLICY_VIOLATION)
RETIRED = End("this relay was removed from its network: use another", "cancelled", WSCloseCode.POLICY_VIOLATION)
NO_PARTNER = End("no longer a relay of a partner", "cancelled", WSCloseCode.POLICY_VIOLATION)
KEY_ENDED = End("the key was revoked, replaced, or has ended", "cancelled", WSCloseCode.POLICY_VIOLATION)
TEXT = End("text frame", "closed", WSCloseCode.UNSUPPORTED_DATA)
NO_ENVELOPE = End("frame is no envelope", "closed", WSCloseCode.INVALID_TEXT)


def rules_broken(text: str) -> End:
    """Return the close reason and WebSocket close code for a peer that violated the rmb.2 protocol.

    `text` describes the violation.
    """
    return End(f"rules of the link broken: {text}", "closed", WSCloseCode.PROTOCOL_ERROR)


def how_it_ended(first: int, text: bytes) -> End:
    """Return the reason why a connection ended, from the last result of `ClientSocket.receive`.

    Args:
        first: `Opcode.CLOSE`, or `BROKEN` for a protocol violation; any other value means a lost connection.
        text: the description of the violation, for `BROKEN`.
    """
    if first == Opcode.CLOSE:
        return CLIENT_CLOSED
    if first == BROKEN:
        return End(f"WebSocket rules broken: {text.decode()}", "closed")  # the Close frame was already sent
    return LOST
