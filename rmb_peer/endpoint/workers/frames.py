"""The framing on the pipe between a gateway and its workers: length, job number, kind, body.

Lengths are validated even though both ends are trusted. `jobs` defines the bodies.
"""

import struct
from collections.abc import Iterable
from typing import NamedTuple

HEAD = struct.Struct("<IQB")
"""The frame header: body length, job number, and the kind of job or result."""

BODY_BYTES_MAX = 64 * 1024
"""Maximum size of a frame's body on a worker pipe; far above the largest job (`pool.JOB_BYTES_MAX`)."""


EXIT_NOISE = 3
"""Exit code of a worker that cannot parse its input, for example because the gateway has another version."""


class BrokenPipeData(Exception):
    """The data on a worker pipe is not a valid frame, so the other end is unreliable."""


class Frame(NamedTuple):
    """A message on a worker pipe: one job or one result."""

    number: int
    kind: int
    body: bytes


def encode(number: int, kind: int, body: bytes) -> bytes:
    """Serialise one frame for a worker pipe: a header with length, job number and kind, then the body."""
    return HEAD.pack(len(body), number, kind) + body


def encode_all(frames: Iterable[Frame]) -> bytes:
    """Serialise several frames into one buffer, copying each body once."""
    parts: list[bytes] = []
    for number, kind, body in frames:
        parts += (HEAD.pack(len(body), number, kind), body)
    return b"".join(parts)


class FrameReader:
    """An incremental parser that splits a byte stream into frames."""

    def __init__(self, body_bytes_max: int = BODY_BYTES_MAX) -> None:
        self._body_bytes_max = body_bytes_max
        self._buffer = bytearray()
        self._needed = HEAD.size

    def feed(self, data: bytes) -> list[Frame]:
        """Append received bytes to the buffer and return the frames that are complete.

        Raises:
            BrokenPipeData: a body exceeds the size limit. The reader is unusable afterwards.
        """
        buffer = self._buffer
        buffer += data
        if len(buffer) < self._needed:
            return []  # the next frame is still incomplete
        frames: list[Frame] = []
        begin = 0
        end = len(buffer)
        self._needed = HEAD.size
        while end - begin >= HEAD.size:
            length, number, kind = HEAD.unpack_from(buffer, begin)
            if length > self._body_bytes_max:
                raise BrokenPipeData(f"a frame of {length} bytes; at most {self._body_bytes_max} are possible")
            if end - begin < HEAD.size + length:
                self._needed = HEAD.size + length
                break
            begin += HEAD.size
            frames.append(Frame(number, kind, bytes(memoryview(buffer)[begin : begin + length])))
            begin += length
        del buffer[:begin]
        return frames
