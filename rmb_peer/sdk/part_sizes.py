"""The size of the parts of bulk output. No I/O.

The streams to one caller take turns on its link, and each must get a part through within the caller's timeout.
"""

from rmb_peer.protocol.credit import Credit
from rmb_peer.sdk.payloads import Payload

SMALL_PART_BYTES = 8 * 1024
"""The size of a part on a slow link. With less, a window's parts would hold less than its bytes."""

PART_S = 2.0
"""A part is as large as the small parts that its stream would deliver in so many seconds."""


class BulkOutput(Payload):
    """A piece of a byte stream whose boundaries mean nothing, so that it may be sent as several parts."""

    __slots__ = ()


def part_bytes(first: Credit, credit: Credit, elapsed_s: float, earlier_parts: int = 0) -> int:
    """Return the largest size of the next part, from the growth of the stream's credit since the `first`.

    Its bulk output began `elapsed_s` ago, after `earlier_parts`. Those may be tiny, and say nothing about the link.
    """
    delivered = credit.parts - first.parts - earlier_parts
    delivered += credit != first and not earlier_parts  # the first acknowledgement raises only the bytes
    return SMALL_PART_BYTES * max(1, int(delivered * PART_S / elapsed_s) if elapsed_s else 1)
