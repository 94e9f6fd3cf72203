"""Many frames leave in one write; none waits for ever, or behind a later one."""

from typing import Any

import pytest
from websockets.client import ClientProtocol
from websockets.frames import Frame, Opcode
from websockets.protocol import State
from websockets.uri import parse_uri

from rmb_peer.transport.frame_writer import GATHERED_BYTES_MAX, FrameWriter


class Transport:
    """Remembers writes."""

    def __init__(self) -> None:
        self.writes: list[bytes] = []
        self.closing = False

    def write(self, data: bytes) -> None:
        self.writes.append(data)

    def is_closing(self) -> bool:
        return self.closing


def outgoing() -> tuple[Transport, FrameWriter]:
    transport: Any = Transport()
    return transport, FrameWriter(transport)


def read(data: bytes) -> list[tuple[int, bytes]]:
    """The frames that a client finds."""
    protocol = ClientProtocol(parse_uri("ws://relay.test"), state=State.OPEN, max_size=2**20)
    protocol.receive_data(data)
    frames = [event for event in protocol.events_received() if isinstance(event, Frame)]
    return [(frame.opcode, bytes(frame.data)) for frame in frames]


def test_a_lone_frame_leaves_at_once() -> None:
    """Nobody waits for more that nobody announced."""
    transport, out = outgoing()
    out.add(b"a")
    assert transport.writes == [b"\x82\x01a"]


def test_frames_with_more_behind_them_leave_together() -> None:
    """With the first one that has no more behind it, whatever it is, and in order."""
    transport, out = outgoing()
    out.add(b"a", more=True)
    out.add(b"b", more=True)
    assert transport.writes == [] and out.size_bytes == 6
    out.add(b"p", Opcode.PING)
    assert read(transport.writes[0]) == [(Opcode.BINARY, b"a"), (Opcode.BINARY, b"b"), (Opcode.PING, b"p")]
    assert len(transport.writes) == 1 and out.size_bytes == 0


def test_flush_ends_the_waiting() -> None:
    """Once; there is nothing to write the second time."""
    transport, out = outgoing()
    out.add(b"a", more=True)
    out.flush()
    out.flush()
    assert transport.writes == [b"\x82\x01a"]


def test_no_more_is_gathered_than_a_transport_holds() -> None:
    """It has to know what waits, to say when it is too much."""
    transport, out = outgoing()
    for _ in range(100):
        out.add(bytes(GATHERED_BYTES_MAX // 10), more=True)
        assert out.size_bytes < GATHERED_BYTES_MAX
    assert len(transport.writes) == 10


@pytest.mark.parametrize("more", [False, True])
def test_nothing_is_written_to_a_connection_that_is_gone(more: bool) -> None:
    """Some transports raise then, some complain in the log."""
    transport, out = outgoing()
    transport.closing = True
    out.add(b"a", more=more)
    out.flush()
    assert transport.writes == [] and out.size_bytes == 0
