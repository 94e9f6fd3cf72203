"""Whether a subscription has target streams that keep what it writes."""

from collections.abc import Sequence

from rmb_peer.bridges.core.limits import why_lossy
from rmb_peer.bridges.nats.connection import NatsConnection
from rmb_peer.bridges.nats.replicas import why_unreadable


async def why_unfit(connection: NatsConnection, streams: Sequence[str], subjects: str, *, may_replace: bool) -> str:
    """Return why the bridge would not write to the `streams` that take `subjects`, or an empty string."""
    for name in streams:
        info = await connection.api(f"STREAM.INFO.{name}")
        if why := why_lossy(info, may_replace=may_replace) or why_unreadable(connection, info["config"]):
            return why
    return "" if streams else f"no stream takes the subjects {subjects}: create one"
