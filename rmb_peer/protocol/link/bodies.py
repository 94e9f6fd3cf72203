"""Saves bandwidth when several envelopes on a connection end in the same bytes (the *body*).

This happens when one request goes to many twins. The receiver caches one body and appends it to envelopes that omit it.
Flow control, frame limits and all later limits count the full envelope size. No I/O.
"""

from rmb_peer.protocol.link.outcomes import LinkBroken
from rmb_peer.protocol.pb import link_pb2 as pb

REUSES_MAX = 127
"""Maximum number of envelopes that may reuse one cached body (shared trailing bytes) before it must be resent.

This limits how much data an untrusted client can make the receiver produce from few bytes.
"""


class SentBody:
    """The sender's record of which trailing envelope bytes (the *body*) the peer has cached.

    Later envelopes that end in the same bytes can omit them.
    """

    def __init__(self) -> None:
        self._body = b""
        self._reuses_left = 0

    def is_kept(self, body: bytes) -> bool:
        """Return whether an envelope can omit its trailing bytes `body`, because the peer has cached them.

        That is allowed for at most `REUSES_MAX` envelopes before the bytes must be sent again.
        """
        return body is self._body and self._reuses_left > 0

    def shorten(self, frame: pb.Frame, number: int, data: bytes, body: bytes) -> bytes:
        """Return the bytes to send for envelope `number`, leaving out its trailing bytes `body` if possible.

        If the peer has cached `body`, return `data` without it, and tell the peer to append the cached copy. Otherwise
        return all of `data`, and tell the peer to cache `body`. Either instruction is added to `frame`.
        """
        if self.is_kept(body) and number != frame.joined:
            self._reuses_left -= 1
            frame.bodies.add(number=number)
            return data[: -len(body)]
        self._body = body
        self._reuses_left = REUSES_MAX
        frame.bodies.add(number=number, keep_bytes=len(body))
        return data

    def forget(self, frame: pb.Frame) -> None:
        """Tell the peer to drop its cached body, by setting a flag in `frame`. Drop the local copy too.

        A body is the trailing bytes that several envelopes share. If none is cached, do nothing.
        """
        if self._body:
            self._body = b""
            self._reuses_left = 0
            frame.forget_body = True


class KeptBody:
    """The receiver's cache of the trailing bytes (the *body*) of one envelope.

    The sender omits them from later envelopes that end in the same bytes.
    """

    __slots__ = ("_body", "_reuses_left")

    def __init__(self) -> None:
        self._body = b""
        self._reuses_left = 0

    def restore(self, frame: pb.Frame, envelopes: list[bytes], frame_bytes_max: int) -> None:
        """Append the cached body to the received envelopes that were sent without it. Modify `envelopes` in place.

        The *body* is the trailing bytes that several envelopes share. The cache is also updated as `frame` instructs.

        Raises:
            LinkBroken: no body is cached, or the restored envelopes would exceed the frame size limit.
        """
        before = -1
        added_bytes = 0
        for note in frame.bodies:
            place = note.number - frame.first
            if not before < place < len(envelopes):
                raise LinkBroken(f"body note for envelope {note.number} is out of order or outside its frame")
            before = place
            if note.keep_bytes:
                self._body = envelopes[place][-note.keep_bytes :]
                self._reuses_left = REUSES_MAX
                continue
            added_bytes += len(self._body)
            if not self._reuses_left or (added_bytes > frame_bytes_max and len(envelopes) > 1):
                raise LinkBroken(f"no body can be added to envelope {note.number}")
            self._reuses_left -= 1
            envelopes[place] += self._body
        if frame.forget_body:
            self._body = b""
            self._reuses_left = 0
