"""Calculation of the px log position from which delivery to an ordered list in Redis continues, after the log was
rolled back or its cluster was recreated.
"""

import zlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from rmb_peer.order.store import Landmark, Position
from rmb_peer.px.api.socket_client import Agreed, Gap, connected


def checksum(found: Agreed) -> int:
    """Return a CRC-32 of a px log message's data and timestamp.

    It reveals when a rollback of the log has put a different message at the same position.
    """
    return zlib.crc32(found.data, zlib.crc32(b"%d" % found.time_ms))


def in_cluster(position: Position, status: dict[str, Any]) -> tuple[Position, str | None]:
    """Return the px log position from which delivery to an ordered list continues, in the cluster that the px member's
    `status` describes.

    The cluster may have been replaced or recovered since `position` was stored. The second value is a notice for the
    list's consumer if that removed already delivered messages from the log, and otherwise `None`.
    """
    cluster, recovered = status["cluster"], status.get("recovered") or {}
    if position.cluster == cluster or not position.number:
        return Position(cluster, position.number), None
    if recovered.get("cluster") != position.cluster:
        return Position(cluster, 0), "the px cluster was replaced: numbers begin again at 1"
    kept = recovered["number"]
    if position.number <= kept:
        return Position(cluster, position.number), None
    return Position(
        cluster, kept
    ), f"the px cluster was recovered without the numbers above {kept}: they are reassigned"


async def last_shared(socket: Path, number: int, last: int, trail: Sequence[Landmark]) -> int:
    """Find the last position up to which the px log still has the messages that were delivered to an ordered list, by
    binary search. The two can differ after the log was rolled back.

    Args:
        socket: the px member's Unix socket.
        number: the log position up to which messages were delivered to the list.
        last: the log's last position; from a linearizable read if it is below `number`.
        trail: the list's earlier positions, with the checksum of the message at each, newest first.
    """
    trail = [landmark for landmark in trail if landmark.number <= number]
    if not trail:
        return min(number, last)
    if number <= last and await _holds(socket, trail[0]):
        return number
    low, high = 0, len(trail)
    while low < high:
        middle = (low + high) // 2
        if trail[middle].number <= last and await _holds(socket, trail[middle]):
            high = middle
        else:
            low = middle + 1
    return trail[low].number if low < len(trail) else 0


async def _holds(socket: Path, landmark: Landmark) -> bool:
    """Return whether the px log's message at the position in `landmark` still has the checksum that was recorded when
    the message was delivered to an ordered list.

    A message that the log no longer retains cannot be compared, and counts as matching. A list that needs such messages
    is notified of a gap instead.
    """
    async with connected(socket) as line:
        line.follow(landmark.number)
        while not (found := await line.followed()):
            pass
    return isinstance(found[0], Gap) or checksum(found[0]) == landmark.checksum
