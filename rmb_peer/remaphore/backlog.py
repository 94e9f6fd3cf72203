"""Tells a slow link from a silent server.

JetStream sends a new watcher all stored messages at once. On a thin link, responses and pongs wait behind them.
"""

import asyncio
import math
import time
from collections.abc import Awaitable
from typing import TypeVar

import nats.errors

from rmb_peer.transport.nats_client import UrlLoginClient, wait_for_call

BACKLOG_S_MAX = 300.0
"""Maximum seconds for which the start of a watcher waits behind stored messages."""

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
        return self._backlog_at_s > -math.inf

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
