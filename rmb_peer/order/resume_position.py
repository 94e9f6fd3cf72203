"""Calculation of the px log position at which delivery to an ordered list resumes.

It is needed after the log was rolled back or the px cluster was recreated.
"""

import zlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from rmb_peer.order.member import message_at
from rmb_peer.order.store import Landmark, Position
from rmb_peer.px.api.socket_client import Agreed, Gap


def checksum(found: Agreed) -> int:
    """Return a CRC-32 of a px log message's data and timestamp.

    It reveals when a rollback of the log has put a different message at the same position.
    """
    return zlib.crc32(found.data, zlib.crc32(b"%d" % found.time_ms))


def in_cluster(position: Position, status: dict[str, Any]) -> tuple[Position, str | None]:
    """Translate an ordered list's stored delivery position to the current px cluster. Return (position, notice).

    The cluster may have been replaced or recovered since `position` was stored. `status` is the px member's current
    status. The notice warns the list's consumer that already delivered messages are no longer in the log. It is `None`
    if nothing was lost.
    """
    cluster = status["cluster"]
    recovered = status.get("recovered") or {}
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


async def last_inherited(socket: Path, kept: int, trail: Sequence[Landmark]) -> int:
    """Return the position up to which a recovered cluster provably has a list's messages, or else 0.

    `kept` is the last number that the cluster took over from an earlier one, which the list need not have followed.
    """
    landmark = next((landmark for landmark in trail if landmark.number <= kept), None)
    if landmark is None:
        return 0
    found = await message_at(socket, landmark.number)
    return found.number if isinstance(found, Agreed) and checksum(found) == landmark.checksum else 0


async def last_shared(socket: Path, number: int, last: int, trail: Sequence[Landmark]) -> int:
    """Return the last position up to which the px log and an ordered list have the same messages.

    The log and the list can differ after the log was rolled back. The position is found by binary search.

    Args:
        socket: the px member's Unix socket.
        number: the log position up to which messages were delivered to the list.
        last: the log's last position. If it is below `number`, it must come from a linearizable read.
        trail: the list's earlier positions, with the checksum of the message at each, newest first.
    """
    trail = [landmark for landmark in trail if landmark.number <= number]
    if not trail:
        return min(number, last)
    if number <= last and await _holds(socket, trail[0]):
        return number
    low = 0
    high = len(trail)
    while low < high:
        middle = (low + high) // 2
        if trail[middle].number <= last and await _holds(socket, trail[middle]):
            high = middle
        else:
            low = middle + 1
    return trail[low].number if low < len(trail) else 0


async def _holds(socket: Path, landmark: Landmark) -> bool:
    """Return whether the px log still has the same message at a position that was delivered earlier.

    `landmark` holds the position and the checksum recorded at delivery. A message that the log no longer retains cannot
    be compared, and counts as matching. A list that needs such messages is notified of a gap instead.
    """
    found = await message_at(socket, landmark.number)
    return isinstance(found, Gap) or checksum(found) == landmark.checksum
