"""Read-ahead for S3: consecutive byte ranges of an object are read from a single GET request that is kept open.

Starting a request costs more than transferring a MiB of data.
"""

import asyncio
from contextlib import suppress

from rmb_peer.bridges.s3.store import Download, S3Store, StoreError

PIECE_BYTES_MIN = 1024 * 1024
"""Minimum size of a requested byte range for which an S3 GET request is kept open to serve the following ranges too.

Subscribers request smaller ranges when their connection is slow.
"""

REQUEST_BYTES = 32 * 1024 * 1024
IDLE_S = 2.0
OPEN_MAX = 8

_Place = tuple[str, str, str, int]
"""Dictionary key of an S3 GET request that is kept open: bucket, object key, ETag and the next byte offset to read."""


class ReadAhead:
    """A pool of S3 GET requests that are kept open, so that a read of an object's next byte range needs no new request.

    Data that has not been read yet stays in the sockets.
    """

    def __init__(self, store: S3Store) -> None:
        self._store = store
        self._open: dict[_Place, tuple[Download, asyncio.TimerHandle]] = {}

    async def read(self, bucket: str, key: str, etag: str, start: int, length: int, size: int) -> bytes:
        """Return `length` bytes at offset `start` of the S3 object version `etag`, whose total size is `size`.

        If a GET request that is still open has reached `start`, read from it instead of sending a new request.
        """
        end = start + length
        if length >= PIECE_BYTES_MIN and end <= size:
            download = self._take((bucket, key, etag, start))
            if download is None:
                download = Download(self._store, bucket, key, etag, range(start, end))
            elif end > download.span.stop:
                download.close()
                span = range(start, min(size, max(end, start + REQUEST_BYTES)))
                download = Download(self._store, bucket, key, etag, span)
            self._keep((bucket, key, etag, end), download)
            if start == download.span.start:
                return await download.read(start, length)
            with suppress(StoreError):  # the server may have closed the idle connection
                return await download.read(start, length)
        return await self._store.read(bucket, key, etag, start, length)

    def close(self) -> None:
        """Close all open GET requests."""
        for place in list(self._open):
            self._drop(place)

    def _keep(self, place: _Place, download: Download) -> None:
        self._drop(place)
        if len(self._open) >= OPEN_MAX:
            self._drop(next(iter(self._open)))
        self._open[place] = download, asyncio.get_running_loop().call_later(IDLE_S, self._drop, place)

    def _take(self, place: _Place) -> Download | None:
        if place not in self._open:
            return None
        download, timer = self._open.pop(place)
        timer.cancel()
        return download

    def _drop(self, place: _Place) -> None:
        if (download := self._take(place)) is not None:
            download.close()
