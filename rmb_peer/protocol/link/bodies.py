"""Envelopes that end with the same bytes, as those of one request to several twins do, carry them once. Pure.

The receiver keeps one such *body*. Windows, frames and every limit behind the link count the whole envelopes.
"""

from rmb_peer.protocol.link.outcomes import LinkBroken
from rmb_peer.protocol.pb import link_pb2 as pb

REUSES_MAX = 127
"""Then a body travels again, so that a stranger's few bytes cannot make a relay copy without end."""


class SentBody:
    """The body that the other side keeps."""

    def __init__(self) -> None:
        self._body = b""
        self._reuses_left = 0

    def is_kept(self, body: bytes) -> bool:
        """Whether an envelope may go without it."""
        return body is self._body and self._reuses_left > 0

    def shorten(self, frame: pb.Frame, number: int, data: bytes, body: bytes) -> bytes:
        """What travels of an envelope that ends with `body`; the frame says the rest."""
        if self.is_kept(body) and number != frame.joined:
            self._reuses_left -= 1
            frame.bodies.add(number=number)
            return data[: -len(body)]
        self._body, self._reuses_left = body, REUSES_MAX
        frame.bodies.add(number=number, keep_bytes=len(body))
        return data

    def forget(self, frame: pb.Frame) -> None:
        """Free its memory on both sides."""
        if self._body:
            self._body, self._reuses_left = b"", 0
            frame.forget_body = True


class KeptBody:
    """The body that this side keeps."""

    __slots__ = ("_body", "_reuses_left")

    def __init__(self) -> None:
        self._body = b""
        self._reuses_left = 0

    def restore(self, frame: pb.Frame, envelopes: list[bytes], frame_bytes_max: int) -> None:
        """Make the envelopes of a frame whole.

        Raises:
            LinkBroken: no body is kept, or they would be more than a frame may hold.
        """
        before, added_bytes = -1, 0
        for note in frame.bodies:
            place = note.number - frame.first
            if not before < place < len(envelopes):
                raise LinkBroken(f"a body of envelope {note.number}, which is not next in its frame")
            before = place
            if note.keep_bytes:
                self._body, self._reuses_left = envelopes[place][-note.keep_bytes :], REUSES_MAX
                continue
            added_bytes += len(self._body)
            if not self._reuses_left or (added_bytes > frame_bytes_max and len(envelopes) > 1):
                raise LinkBroken(f"no body can be added to envelope {note.number}")
            self._reuses_left -= 1
            envelopes[place] += self._body
        if frame.forget_body:
            self._body, self._reuses_left = b"", 0
