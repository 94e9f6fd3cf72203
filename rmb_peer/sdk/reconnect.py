"""Exponential backoff with logging, for retries while Redis is unavailable."""

import asyncio
import logging
import random

from rmb_peer.protocol.backoff import Backoff
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.errors import reason_of
from rmb_peer.store.url import public_url

PAUSE_S_FIRST = 0.1
PAUSE_S_MAX = 5.0
"""Range of the Redis retry delay. Redis is normally local and restarts within a second."""

_LOG = get_logger("serve")


class RedisRetryBackoff:
    """The retry backoff of one Redis operation. It logs each failure and the recovery."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._backoff = Backoff(PAUSE_S_FIRST, PAUSE_S_MAX, random.random)
        self._failing = False

    async def pause(self, error: Exception, unless: asyncio.Event) -> None:
        """Log a Redis error and wait for the next backoff delay, or until `unless` is set."""
        reason = reason_of(error)
        event(_LOG, logging.WARNING, "cannot use redis, trying again", redis=public_url(self._url), reason=reason)
        self._failing = True
        try:
            async with asyncio.timeout(self._backoff.next_s()):
                await unless.wait()
        except TimeoutError:
            return

    def done(self) -> None:
        """Record that the Redis operation succeeded.

        If it had failed before, log the recovery and reset the retry delay.
        """
        if self._failing:
            event(_LOG, logging.INFO, "redis is available again", redis=public_url(self._url))
            self._failing = False
            self._backoff.reset()
