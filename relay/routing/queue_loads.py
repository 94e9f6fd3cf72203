"""Keeps and measures the estimates of mailboxes and outboxes that `deferral` decides by."""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable

from relay.delivery.delivery import MailboxDelivery
from relay.federation.outbound.federation import Federation
from relay.mailboxes.retention import Retention
from relay.routing.queue_load import QueueLoad
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.errors import RmbError
from rmb_peer.protocol.link.outcomes import Window
from rmb_peer.protocol.twin import Twin
from rmb_peer.runtime.lru import Lru

MEASURE_EVERY_S = 0.05
"""Minimum seconds between two measurements of one queue."""

MEASURE_S_MAX = 2.0
"""Timeout of a measurement. The estimate then stays as it is, so senders wait for `STALLED_S` at most."""

FORGET_S = 60.0
"""Seconds after which the estimate of an unused queue is dropped."""

UNCOUNTED_PARTS = 32
"""A connected receiver's backlog is left out of the estimate while it is this many times smaller than a mailbox."""

QUEUES_MAX = 16_384
"""Maximum number of estimated queues, and of one sender's paused destinations. Further ones get no deferrals."""


class QueueLoads:
    """The estimates of the queues that this process's senders use.

    Attributes:
        measuring: the queues that are being measured, or just were.
        uncounted: the backlog up to which a connected receiver gets envelopes from memory without an estimate.
    """

    def __init__(
        self,
        retention: Retention,
        mailbox_size: Callable[[Address], Awaitable[tuple[int, int]]],
        *,
        is_restart: bool = False,
    ) -> None:
        self._all_left_s = time.monotonic() if is_restart else -math.inf  # a restart disconnects every receiver
        self.measuring: set[QueueLoad] = set()
        self.uncounted = Window(retention.count // UNCOUNTED_PARTS, retention.bytes // UNCOUNTED_PARTS)
        self._retention = retention
        self._mailbox_size = mailbox_size
        self._loads: dict[int, QueueLoad] = {}  # by hash, because senders choose the length of a session id
        self._forget_at_s = 0.0
        self._left_s: Lru[int, float] = Lru(QUEUES_MAX)

    def left(self, owner: Address) -> None:
        """Record that a session has disconnected from this process."""
        self._left_s.put(hash(owner), time.monotonic())

    def of_mailbox(self, owner: Address, is_here: bool, processes: int, now_s: float) -> QueueLoad | None:
        """Like `of`, for a mailbox. `is_here` says whether its owner is connected to this process."""
        if (load := self.of(None, owner, 1, now_s)) is None:
            return None
        if is_here or processes == 1:
            load.has_reader = is_here
        elif load.has_reader:  # also before the first measurement: the owner may just have left another process
            load.connected_s = now_s
        if not is_here and (left_s := self._left_s.get(hash(owner))) is not None:
            load.connected_s = max(load.connected_s, left_s)
        return load

    def of(
        self, federation: Federation | None, target: Address | Twin, parts: int, now_s: float, source: int = 0
    ) -> QueueLoad | None:
        """Return the estimate for a mailbox, a remote twin's outbox, or its share of that; `None` if nothing waits."""
        if now_s >= self._forget_at_s:
            self._forget_at_s = now_s + FORGET_S
            self._loads = {key: load for key, load in self._loads.items() if now_s - load.used_s < FORGET_S}
        key = hash((target.relays, parts > 1 and (target.id, source)) if isinstance(target, Twin) else target)
        load = self._loads.get(key)
        if load is None and len(self._loads) < QUEUES_MAX:
            if isinstance(target, Twin):
                assert federation is not None
                load = self._loads[key] = QueueLoad(*federation.outbox_limits, parts, source if parts > 1 else 0)
            elif self._retention.when_full != "drop-oldest":
                limits = self._retention
                load = self._loads[key] = QueueLoad(limits.count, limits.bytes, sender_share=limits.sender_share)
                load.connected_s = self._all_left_s
        return load

    async def measure(
        self, federation: Federation | None, delivery: MailboxDelivery, target: Address | Twin, load: QueueLoad
    ) -> None:
        """Correct an estimate from Redis."""
        stored = load.stored
        try:
            async with asyncio.timeout(MEASURE_S_MAX):
                if isinstance(target, Twin):
                    assert federation is not None
                    load.measured(*await federation.outbox_state(target, load.parts, load.source), stored)
                else:
                    is_connected = await delivery.connected_anywhere(target)
                    load.measured(*await self._mailbox_size(target), is_connected, stored)
        except TimeoutError:
            pass  # a slow Redis says nothing about the queue; the next envelope starts a new measurement
        except RmbError:  # the envelopes go on, and their senders learn of the fault
            load.measured(0, 0, False, stored)
        finally:
            asyncio.get_running_loop().call_later(MEASURE_EVERY_S, self.measuring.discard, load)
