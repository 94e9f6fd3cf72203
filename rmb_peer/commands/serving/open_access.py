"""The warning of `serve --tcp` and `serve --http` that every site may use the service."""

import asyncio
import logging
from contextlib import suppress

import orjson

from rmb_peer.gateway.access_control.exposure import restricting_rule
from rmb_peer.queues.keys import STATUS_LIVE
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.library import AWAY, open_redis

EVERY_S = 5.0
"""Seconds between reads of the gateway's status: it may start later, or reload its rules."""


async def warn_while_open(redis_url: str, command: str) -> None:
    """Log a warning each time that the gateway's rules open `command` to every site, until cancelled."""
    advice = None
    async with open_redis(redis_url) as redis:
        while True:
            # The service reports failures of Redis. A gateway publishes no rules while it starts.
            with suppress(*AWAY, ValueError, LookupError, TypeError):
                published = orjson.loads(await redis.get(STATUS_LIVE) or b"{}")["access"]
                before, advice = advice, published and restricting_rule(published, command)
                if advice and not before:
                    text = "every site that no rule denies may connect to this service"
                    event(get_logger("serve"), logging.WARNING, text, command=command, advice=advice)
            await asyncio.sleep(EVERY_S)
