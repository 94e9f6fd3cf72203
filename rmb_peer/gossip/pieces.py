"""Download of a large topic payload in pieces (spec gossip 20). The piece size adapts to the measured speed.

Sent whole, a payload would block a slow link until both the download request and pings timed out.
"""

import struct
import time
from collections import Counter
from collections.abc import Awaitable, Callable

from rmb_peer.gossip.core.messages import PeerId
from rmb_peer.gossip.core.publication import Reference
from rmb_peer.protocol import pieces
from rmb_peer.protocol.compression import decompress
from rmb_peer.protocol.errors import RmbError
from rmb_peer.protocol.shares import ShareOf, share_of
from rmb_peer.runtime.lru import Lru

REQUEST = struct.Struct(">32sII")
"""Binary layout of a request for one piece of a large payload: the payload's hash, and the piece's offset and size."""

PIECE_S = 4.0
"""Target duration in seconds for downloading one piece of a large payload. The piece size is adjusted to meet it."""

FIRST_BYTES = 128 * 1024
BYTES_MIN = 8 * 1024
BYTES_MAX = 2 * 1024 * 1024
"""Initial, minimum and maximum size in bytes of the pieces in which a large payload is downloaded.

The initial size is used until the peer's speed has been measured.
"""

_PEERS_MAX = 1024


class Pieces:
    """Downloads payloads piece by piece, and remembers a suitable piece size for each peer.

    Attributes:
        partial: the beginnings of interrupted downloads. Each is from one peer, which thus cannot spoil another's.
    """

    def __init__(
        self,
        ask: Callable[[PeerId, bytes], Awaitable[bytes]],
        clock: Callable[[], float] = time.monotonic,
        *,
        share: ShareOf = share_of,
    ):
        """Set up the download of large payloads in pieces. `ask` sends a request to a peer and returns the response."""
        self._ask = ask
        self._clock = clock
        self._sizes: Lru[PeerId, int] = Lru(_PEERS_MAX)
        self.partial = pieces.Pieces(Counter(), share)  # only a download that fails in the end is counted

    async def download(self, peer: PeerId, reference: Reference) -> bytes:
        """Download a large payload from `peer`, or the rest of it, and return it unverified.

        `reference` is the payload's hash and size. The caller must check the result against it.

        Raises:
            RmbError: a request failed, or a compressed piece is damaged or too large.
        """
        name = _id_of(peer, reference)
        now_s = self._clock()
        payload = self.partial.payloads.get(name) or self.partial.begin(name, now_s) or pieces.PartialPayload(now_s)
        try:
            while (offset := len(payload.data)) < reference.size_bytes:
                size_bytes = min(self._sizes.get(peer) or FIRST_BYTES, reference.size_bytes - offset)
                piece = await self._piece(peer, REQUEST.pack(reference.blake3, offset, size_bytes))
                data = piece if len(piece) >= size_bytes else decompress(piece, size_bytes)
                if len(data) != size_bytes:
                    self.partial.drop(name)
                    break
                self.partial.add(name, payload, offset, data, self._clock())
        finally:
            if len(payload.data) in (0, reference.size_bytes):
                self.partial.drop(name)
        return bytes(payload.data)

    def received_bytes(self, peer: PeerId, reference: Reference) -> int:
        """Return how much of a payload an interrupted download from `peer` has left."""
        payload = self.partial.payloads.get(_id_of(peer, reference))
        return 0 if payload is None else len(payload.data)

    async def _piece(self, peer: PeerId, request: bytes) -> bytes:
        """Request one piece, and adapt the size of the next."""
        began_s = self._clock()
        try:
            piece = await self._ask(peer, request)
        except RmbError:
            if self._clock() - began_s > PIECE_S:  # the link's present rate is unknown
                self._sizes.put(peer, BYTES_MIN)
            raise
        least_bytes = (self._sizes.get(peer) or FIRST_BYTES) if self._clock() - began_s <= PIECE_S else 0
        self._sizes.put(peer, max(least_bytes, self._fitting(len(piece), began_s)))
        return piece

    def _fitting(self, size_bytes: int, began_s: float) -> int:
        """Return the size in bytes of a piece that would take `PIECE_S` seconds to download.

        The speed is measured from a download of `size_bytes` that began at `began_s` and ends now.
        """
        return max(BYTES_MIN, min(BYTES_MAX, int(size_bytes * PIECE_S / max(self._clock() - began_s, 0.001))))


def _id_of(peer: PeerId, reference: Reference) -> pieces.PayloadId:
    return pieces.PayloadId(peer, reference.blake3, 0, reference.size_bytes, b"", sealed=False)
