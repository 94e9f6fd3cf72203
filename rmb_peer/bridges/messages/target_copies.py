"""Whether a subscription without a position can tell from its copies in the targets where to continue."""

from collections.abc import AsyncIterator, Callable, Iterable
from datetime import UTC, datetime

from rmb_peer.bridges.core.records import Record
from rmb_peer.bridges.core.start import NEW, Start
from rmb_peer.bridges.core.stores import is_kv_stream, is_object_stream
from rmb_peer.bridges.nats.connection import NatsConnection
from rmb_peer.bridges.nats.stream import removed_after


async def why_needs_start(
    connection: NatsConnection, targets: Iterable[str], start: Start, copies_in: Callable[[str], AsyncIterator[Record]]
) -> str:
    """Return why beginning at `start` could skip messages, or repeat those that a target has removed; else ""."""
    for target in targets:
        # Reading a whole bucket again is exact: the source has dropped replaced values too.
        if start != NEW and (
            is_kv_stream(target) or is_object_stream(target) or not await removed_after(connection, target, 0)
        ):
            continue
        newest = None
        is_covered = start != NEW
        async for copy in copies_in(target):
            if newest is None:  # a time in the settings has only microseconds
                is_covered &= start.sequence >= copy.sequence or 0 < start.time_ns > copy.timestamp_ns - 1000
            if newest is None or copy.timestamp_ns > newest.timestamp_ns:
                newest = copy
        if newest is not None and not is_covered:
            written = datetime.fromtimestamp(newest.timestamp_ns / 1e9, UTC)
            return (
                f"the subscription has no position, but {target} has its copies up to message {newest.sequence} of "
                f"{newest.stream} ({written:%Y-%m-%dT%H:%M:%S.%fZ}): set `start` to the first message that is missing"
            )
    return ""
