"""The limit on the proxy's running requests, of which one site cannot take all. No I/O."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from rmb_peer.connections.admission import RESERVE
from rmb_peer.http.proxy.errors import ProxyError
from rmb_peer.sdk.streams import STREAMS_MAX


class Slots:
    """`requests_max` slots for any site, and a reserve beside them for sites that have fewer than the reserve."""

    def __init__(self, requests_max: int) -> None:
        self._requests_max = requests_max
        self._reserve = min(requests_max // RESERVE, STREAMS_MAX - requests_max)  # each request may need a stream
        self._regular: Counter[int | str] = Counter()
        self._reserved: Counter[int | str] = Counter()

    @contextmanager
    def taken(self, site: int | str) -> Iterator[None]:
        """Hold a slot for a request to `site`, or raise `ProxyError` if there is none."""
        pool = self._pool_for(site)
        pool[site] += 1
        try:
            yield
        finally:
            pool[site] -= 1
            if not pool[site]:
                del pool[site]

    def _pool_for(self, site: int | str) -> Counter[int | str]:
        if self._regular.total() < self._requests_max:
            return self._regular
        if max(self._reserved.total(), self._regular[site] + self._reserved[site]) < self._reserve:
            return self._reserved
        running = self._regular.total() + self._reserved.total()
        raise ProxyError(429, f"{running} requests are running. Try again later, or raise --requests-max.")
