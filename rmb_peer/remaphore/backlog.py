"""Tells a slow link from a silent server.

JetStream sends a new watcher all stored messages at once. On a thin link, responses and pongs wait behind them.
"""

import asyncio
import math
import time
from collections.abc import Awaitable
from typing import Any, TypeVar

import nats.errors
from nats.js import JetStreamContext
from nats.js.api import ConsumerConfig, ConsumerInfo, DeliverPolicy
from nats.js.manager import JetStreamManager

from rmb_peer.transport.nats_client import UrlLoginClient, wait_for_call

BACKLOG_S_MAX = 300.0
"""Maximum seconds for which the start of a watcher waits behind stored messages."""

IN_TRANSIT_S_MAX = 0.5
"""Seconds for which a start waits if the server has already sent all stored messages. The shortest `-t` allows 1 s."""

_PAUSE_S_MAX = 5.0
"""Seconds without a stored message after which a backlog counts as stalled."""

T = TypeVar("T")


class BacklogClient(UrlLoginClient):
    """A NATS client that knows whether a backlog of stored messages is arriving."""

    _backlog_at_s = -math.inf
    _has_more = False

    @property
    def is_in_backlog(self) -> bool:
        """Whether a stored message has just arrived that was not the last one."""
        return self._has_more and time.monotonic() < self._backlog_at_s + _PAUSE_S_MAX

    @property
    def has_seen_backlog(self) -> bool:
        """Whether a backlog has begun on this connection, which shows that JetStream works."""
        return self.had_backlog_after(-math.inf)

    def had_backlog_after(self, at_s: float) -> bool:
        """Return whether a message of a backlog has arrived after this monotonic time."""
        return self._backlog_at_s > at_s

    async def behind_backlog(self, call: Awaitable[T], timeout_s: float) -> T:
        """Await a call. Raise nats-py's `TimeoutError` after `timeout_s` without a message of a backlog."""
        expiry = asyncio.create_task(self._expire(timeout_s))
        try:
            finished = await wait_for_call(call, expiry)
        finally:
            expiry.cancel()
        if finished is None:
            raise nats.errors.TimeoutError
        return finished.result()

    async def _expire(self, timeout_s: float) -> None:
        started_s = time.monotonic()
        while (left_s := max(started_s, self._backlog_at_s) + timeout_s - time.monotonic()) > 0:  # noqa: ASYNC110
            await asyncio.sleep(left_s)

    async def _process_msg(self, sid: int, subject: bytes, reply: bytes, data: bytes, headers: bytes) -> None:
        if reply.startswith(b"$JS.ACK."):
            had_more = self._has_more
            self._has_more = not reply.endswith(b".0")  # the number of messages that follow
            if had_more or self._has_more:
                self._backlog_at_s = time.monotonic()
                self._pings_outstanding = 0
        await super()._process_msg(sid, subject, reply, data, headers)


class BacklogContext(JetStreamContext):
    """A JetStream context whose watchers also wait for the stored messages that are in transit.

    nats-py reports the end of a backlog if no message is pending and none has arrived. But the server's response
    can overtake the messages that it has just sent, so these count as pending here.
    """

    has_sent_all = False
    """Whether the server's last response said that no message was pending."""

    after_revision = 0
    """The revision after which its watchers begin."""

    async def subscribe(self, *arguments: Any, **options: Any) -> JetStreamContext.PushSubscription:
        """Subscribe as a watcher does, but after `after_revision`. nats-py's watchers have no such option."""
        if self.after_revision:
            options["deliver_policy"] = DeliverPolicy.BY_START_SEQUENCE
            options["config"] = ConsumerConfig(opt_start_seq=self.after_revision + 1)
        return await super().subscribe(*arguments, **options)

    @property
    def _jsm(self) -> JetStreamManager:
        return self  # subscriptions ask this object for the state of their consumer

    async def consumer_info(self, stream: str, consumer: str, timeout: float | None = None) -> ConsumerInfo:
        """Return the state of a consumer, with the messages that it has sent added to `num_pending`."""
        info: ConsumerInfo = await super().consumer_info(stream, consumer, timeout)
        self.has_sent_all = not info.num_pending
        if info.delivered:
            info.num_pending = (info.num_pending or 0) + info.delivered.consumer_seq
        return info
