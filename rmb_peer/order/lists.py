"""The ordered lists of one gateway: runs submission and delivery, and reports their status and metrics."""

import asyncio
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from rmb_peer.monitoring.prometheus import Sample, family
from rmb_peer.order.member import MemberWatch
from rmb_peer.order.store import OrderStore
from rmb_peer.order.submitter import Submitter
from rmb_peer.queues.base import LocalQueues
from rmb_peer.queues.codec.ordered_messages import DEFAULT_GROUP
from rmb_peer.runtime.concurrency.tasks import TaskGroup
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.capacity import Capacity

LOOK_S = 1.0
"""Seconds between updates of the reported status: the px member's health and the lengths of the ordered lists."""

AHEAD = "ahead of the px member, which lags or went back: waiting for a majority to tell which"

_WENT_BACK = (
    "the gateway's Redis went back to a snapshot: numbers since then are delivered again, and messages that had no "
    "receipt yet may be lost"
)


class OrderedLists:
    """A gateway's ordered lists: submits client messages to a px member, and delivers committed ones to Redis."""

    def __init__(
        self,
        socket: Path | None,
        groups: Sequence[str],
        twin: int,
        address: StoreAddress,
        queues: LocalQueues,
        *,
        capacity: Capacity | None = None,
    ) -> None:
        """Set up the submission and delivery of ordered messages, without connecting to Redis or px.

        Args:
            socket: the px member's Unix socket; without one, every message is rejected.
            groups: the groups whose lists this gateway fills; empty means the default group.
            twin: this gateway's twin id.
            address: the address of the gateway's Redis.
            queues: the local queues, for dead letters.
            capacity: the site's, which limits unread lists.
        """
        self._store = OrderStore(address, capacity=capacity)
        self._counts = Counter(dict.fromkeys(("ordered", "refused", "handed over", "gaps", "invalid"), 0))
        self._submitter = Submitter(self._store, queues, twin, self._counts, time.time)
        self._socket = socket
        self._groups = groups = groups or (DEFAULT_GROUP,)
        self._waiting = 0
        self._lengths = [0] * len(groups)
        if socket is not None:
            from rmb_peer.order.delivery import ListDelivery

            self._member = MemberWatch(socket)
            self._hand_over = ListDelivery(socket, self._store, groups, self._counts)

    async def run(self) -> None:
        """Submit and deliver ordered messages until cancelled. Cancellation is safe at any point."""
        try:
            if self._socket is None:
                await self._submitter.refuse_all()
                return
            async with TaskGroup() as tasks:
                tasks.create_task(self._submitter.run(self._socket))
                tasks.create_task(self._hand_over.run())
                while True:
                    await self._member.look()
                    self._waiting, self._lengths = await self._store.lengths(self._groups)
                    await asyncio.sleep(LOOK_S)
        finally:
            await self._store.close()

    @property
    def moved(self) -> int:
        """A number that rises with each message that is ordered or delivered."""
        return self._counts.total()

    def note_rollback(self) -> None:
        """Tell the lists' consumers that Redis has gone back to an unknown position."""
        if self._socket is not None:
            for group in self._hand_over.groups:
                group.notice = _WENT_BACK

    def status(self) -> dict[str, Any] | None:
        """Return the status of the ordered lists as JSON values, or `None` if no px member is configured."""
        if self._socket is None:
            return None
        number = self._member.number
        return {
            "socket": str(self._socket),
            "trouble": self._member.trouble,
            "number": number,
            "waiting": self._waiting,
            "counts": dict(self._counts),
            "groups": [
                {
                    "name": group.name,
                    "number": group.position.number,
                    "behind": -group.ahead or max(0, number - group.position.number),
                    "entries": length,
                    "obstacle": AHEAD if group.ahead else group.obstacle or None,
                }
                for group, length in zip(self._hand_over.groups, self._lengths, strict=True)
            ],
        }

    def metrics(self) -> list[str]:
        """Return the metrics of the ordered lists as lines in the Prometheus text format."""
        status = self.status()
        if status is None:
            return []
        counts: list[Sample] = [({"event": name}, count) for name, count in self._counts.items()]
        lines = [
            *family("rmb_gateway_order_up", "gauge", "1 while messages can be ordered.", [({}, not status["trouble"])]),
            *family("rmb_gateway_order_waiting", "gauge", "Messages without a number yet.", [({}, self._waiting)]),
            *family("rmb_gateway_order_messages_total", "counter", "Ordered messages, by outcome.", counts),
        ]
        for name, field, text in (
            (
                "rmb_gateway_order_behind",
                "behind",
                "Lag of a list behind the px log, in messages; negative if it is ahead.",
            ),
            ("rmb_gateway_order_list_entries", "entries", "Unread entries in a group's list."),
        ):
            lines += family(name, "gauge", text, [({"group": one["name"]}, one[field]) for one in status["groups"]])
        return lines
