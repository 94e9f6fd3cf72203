"""One request to resend, or one poll, as a probe (docs/protocol/durable.md, section 15)."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from rmb_peer.durable import wire
from rmb_peer.durable.sending.departures import Departures
from rmb_peer.durable.sending.transfer import Shared
from rmb_peer.protocol.pb.durable_pb2 import Ack, Batch, Resend


class Exchange(NamedTuple):
    """What both sides need of the sender of durable messages. `pace` precedes each request."""

    shared: Shared
    pace: Callable[[], Awaitable[None]]
    departures: Departures

    async def request(self, twin: int, resend: Resend) -> Ack | None:
        """Return a twin's acknowledgement; `None` if it is offline or busy, or a relay rejects the request."""
        await self.pace()
        probe = Batch(version=wire.VERSION, resend=resend).SerializeToString()
        try:
            async with asyncio.timeout(2 * self.shared.timing.timeout_s):
                result = await self.shared.link.request(twin, wire.COMMAND, probe)
        except TimeoutError:
            return None
        return wire.parse_ack(result, 0) if isinstance(result, bytes) else None
