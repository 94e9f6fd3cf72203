"""Download of a large topic payload in pieces (spec gossip 20). The piece size adapts to the measured speed.

Sent whole, a payload would block a slow link until both the download request and pings timed out.
"""

import struct
import time
from collections.abc import Awaitable, Callable

from rmb_peer.gossip.core.messages import PeerId
from rmb_peer.gossip.core.publication import Reference
from rmb_peer.protocol.compression import decompress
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
    """Downloads payloads piece by piece, and remembers a suitable piece size for each peer."""

    def __init__(self, ask: Callable[[PeerId, bytes], Awaitable[bytes]], clock: Callable[[], float] = time.monotonic):
        """Set up the download of large payloads in pieces. `ask` sends a request to a peer and returns the response."""
        self._ask = ask
        self._clock = clock
        self._sizes: Lru[PeerId, int] = Lru(_PEERS_MAX)

    async def download(self, peer: PeerId, reference: Reference) -> bytes:
        """Download a large payload from `peer` in pieces, and return it unverified.

        `reference` is the payload's hash and size. The caller must check the result against it.

        Raises:
            RmbError: a request failed, or a compressed piece is damaged or too large.
        """
        pieces = []
        offset = 0
        while offset < reference.size_bytes:
            most_bytes = self._sizes.get(peer) or FIRST_BYTES
            size_bytes = min(most_bytes, reference.size_bytes - offset)
            began_s = self._clock()
            try:
                piece = await self._ask(peer, REQUEST.pack(reference.blake3, offset, size_bytes))
            finally:  # a timeout also shrinks the next piece
                if self._clock() - began_s > PIECE_S:
                    self._sizes.put(peer, self._fitting(size_bytes, began_s))
            if self._clock() - began_s <= PIECE_S:
                self._sizes.put(peer, max(most_bytes, self._fitting(len(piece), began_s)))
            pieces.append(piece if len(piece) >= size_bytes else decompress(piece, size_bytes))
            if len(pieces[-1]) != size_bytes:
                break
            offset += size_bytes
        return b"".join(pieces)

    def _fitting(self, size_bytes: int, began_s: float) -> int:
        """Return the size in bytes of a piece that would take `PIECE_S` seconds to download.

        The speed is measured from a download of `size_bytes` that began at `began_s` and ends now.
        """
        return max(BYTES_MIN, min(BYTES_MAX, int(size_bytes * PIECE_S / max(self._clock() - began_s, 0.001))))
