"""Download of a large topic payload in pieces whose size follows the measured rate (spec gossip 20).

A whole payload would occupy a slow link for longer than the timeouts of its request and of pings.
"""

import struct
import time
from collections.abc import Awaitable, Callable

from rmb_peer.gossip.core.messages import PeerId
from rmb_peer.gossip.core.publication import Reference
from rmb_peer.protocol.compression import decompress
from rmb_peer.runtime.lru import Lru

REQUEST = struct.Struct(">32sII")
"""The request for a piece: the payload's hash, and the piece's offset and size."""

PIECE_S = 4.0
"""Seconds that the transfer of one piece should take."""

FIRST_BYTES, BYTES_MIN, BYTES_MAX = 128 * 1024, 8 * 1024, 2 * 1024 * 1024
"""The size of a piece from a peer whose rate is unknown, and the limits of that size."""

_PEERS_MAX = 1024


class Pieces:
    """Downloads payloads piece by piece, and remembers a suitable piece size for each peer."""

    def __init__(self, ask: Callable[[PeerId, bytes], Awaitable[bytes]], clock: Callable[[], float] = time.monotonic):
        """`ask` sends a request to a peer and returns the response."""
        self._ask, self._clock = ask, clock
        self._sizes: Lru[PeerId, int] = Lru(_PEERS_MAX)

    async def download(self, peer: PeerId, reference: Reference) -> bytes:
        """Return what a peer serves for `reference`; the caller has to verify it.

        Raises:
            RmbError: a request failed, or a compressed piece is damaged or too large.
        """
        pieces = []
        offset = 0
        while offset < reference.size_bytes:
            most_bytes = self._sizes.get(peer) or FIRST_BYTES
            size_bytes, began_s = min(most_bytes, reference.size_bytes - offset), self._clock()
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
        """Return the piece size that takes `PIECE_S`, given that `size_bytes` took from `began_s` until now."""
        return max(BYTES_MIN, min(BYTES_MAX, int(size_bytes * PIECE_S / max(self._clock() - began_s, 0.001))))
