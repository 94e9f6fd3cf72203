"""The size of the parts of bulk output. No I/O.

The streams to one caller take turns on its link, and each must get a part through within the caller's timeout.
"""

from collections import Counter

from rmb_peer.protocol.credit import PART_BYTES_MAX, Credit
from rmb_peer.sdk.payloads import Payload

SMALL_PART_BYTES = 8 * 1024
"""The size of a part on a slow, shared link. With less, a window's parts would hold less than its bytes."""

SLOW_PART_S = 1.0
"""The average seconds for each delivered part from which a link counts as slow."""


class BulkOutput(Payload):
    """A piece of a byte stream whose boundaries mean nothing, so that it may be sent as several parts."""

    __slots__ = ()


class PartSizes:
    """The part size of one stream: small while it shares its caller, unless its credit has shown a fast link."""

    def __init__(self, bulk_streams: Counter[str], caller: str) -> None:
        """`bulk_streams` counts a service's streams with bulk output by twin. `caller` is the request's source."""
        self._bulk_streams = bulk_streams
        self._twin = caller.partition(":")[0]
        self._start: tuple[Credit, float] | None = None
        """The credit and the time at the first part of bulk output."""

    def begin(self, credit: Credit, now_s: float) -> None:
        """Record that the stream has bulk output. Only the first call counts."""
        if self._start is None:
            self._start = credit, now_s
            self._bulk_streams[self._twin] += 1

    def next_bytes(self, credit: Credit, now_s: float) -> int:
        """Return the largest size of the next part."""
        if self._start is None or self._bulk_streams[self._twin] == 1:
            return PART_BYTES_MAX
        first_credit, start_s = self._start
        delivered = credit.parts - first_credit.parts + 1  # the first acknowledgement raises only the bytes
        is_fast = credit != first_credit and now_s - start_s < delivered * SLOW_PART_S
        return PART_BYTES_MAX if is_fast else SMALL_PART_BYTES

    def close(self) -> None:
        """Record that the stream has ended."""
        if self._start is not None:
            self._bulk_streams[self._twin] -= 1
            if not self._bulk_streams[self._twin]:
                del self._bulk_streams[self._twin]
