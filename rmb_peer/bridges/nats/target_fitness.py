"""Whether a subscription has target streams that keep what it writes."""

from collections.abc import Sequence

from rmb_peer.bridges.core.limits import why_lossy
from rmb_peer.bridges.nats.connection import NatsConnection


async def why_unfit(connection: NatsConnection, streams: Sequence[str], subjects: str, *, may_replace: bool) -> str:
    """Return why the bridge would not write to the `streams` that take `subjects`, or an empty string."""
    for name in streams:
        if why := why_lossy(await connection.api(f"STREAM.INFO.{name}"), may_replace=may_replace):
            return why
    return "" if streams else f"no stream takes the subjects {subjects}: create one"
