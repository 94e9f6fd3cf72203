"""The lanes of a destination: queues that are transferred independently, so that one cannot hold up another. No I/O.

Requests without an ordering key wait in the queue that is named like their destination. Reports wait in
`<destination>/reports`. An ordering key has one of the queues `<destination>/<number>` while it has waiting messages.
Their number is limited, because the receiver remembers a position for each.
"""

import re
import zlib
from collections.abc import Mapping
from typing import NamedTuple

KEYED_LANES = 64
"""Number of ordering keys per destination that can have a queue to themselves. Further keys share these queues."""

_REPORTS = "reports"


class Lane(NamedTuple):
    """A queue of messages with ordering keys.

    Attributes:
        ordering_key: the key for which it was opened.
        is_shared: whether it may also hold other keys, which found no free queue.
    """

    ordering_key: str
    is_shared: bool = False


def site_of(queue: str) -> str:
    """Return the destination of a queue: a twin id in decimal, or a site name."""
    return queue.partition("/")[0]


def is_report_queue(queue: str) -> bool:
    """Return whether this is the name of a `report_queue`."""
    return queue.endswith(f"/{_REPORTS}")


def report_queue(twin: int) -> str:
    """Return the queue of the reports for a twin."""
    return f"{twin}/{_REPORTS}"


def keyed_queue(destination: str, ordering_key: str, in_use: Mapping[str, Lane]) -> tuple[str, Lane]:
    """Return the queue for a message with an ordering key, and that queue's state once it has the message.

    `in_use` has the destination's non-empty queues. A key never waits in two, so its messages stay in order.
    """
    for queue, lane in in_use.items():
        if lane.ordering_key == ordering_key:
            return queue, lane
    home = f"{destination}/{zlib.crc32(ordering_key.encode()) % KEYED_LANES}"
    if home not in in_use or not in_use[home].is_shared:  # else the key may be waiting there
        for number in range(KEYED_LANES):
            if (queue := f"{destination}/{number}") not in in_use:
                return queue, Lane(ordering_key)
    return home, in_use[home]._replace(is_shared=True)


def explained(queue: str, lane: Lane | None, reason: str) -> str:
    """Prefix the reason why a queue waits with the messages that it concerns, unless it is the default queue."""
    if lane is not None:
        return f"ordering key {lane.ordering_key!r}{' and others' * lane.is_shared}: {reason}"
    return f"responses: {reason}" if queue.endswith(f"/{_REPORTS}") else reason


def without_lane(reason: str) -> str:
    """Return a queue's error without the ordering key that precedes it."""
    return re.sub(r"""^ordering key (['"]).*?\1( and others)?: """, "", reason)
