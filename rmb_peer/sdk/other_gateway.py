"""Detection of another implementation's gateway, which drops durable messages and site names without an error."""

import asyncio
import contextlib
from typing import TypeVar

from rmb_peer.queues import keys
from rmb_peer.sdk.durable import TAKEN_BY_OTHER
from rmb_peer.store import exceptions
from rmb_peer.store.client import StoreClient

T = TypeVar("T")

CHECK_S = 1.0
"""Seconds without a response after which, and between which, a client checks who has taken its request."""

NO_NAMES = f"the request {TAKEN_BY_OTHER}; other gateways do not know site names: use the twin id"


class OtherGatewayCheck:
    """A client's check of which gateway takes its requests.

    Attributes:
        is_needed: false once it is known that an rmb-peer gateway has run on this Redis.
    """

    def __init__(self, redis: StoreClient) -> None:
        self.is_needed = True
        self._redis = redis

    async def has_taken_all(self) -> bool:
        """Return whether the requests pushed so far were all taken, although no rmb-peer gateway has run."""
        with exceptions.suppress_away():  # for example, this Redis user may not read the gateway's keys
            async with asyncio.timeout(CHECK_S):
                commands = [("EXISTS", keys.LOCAL_REQUESTS), ("EXISTS", *keys.GATEWAY_TRACES)]  # in this order
                waiting, own = await self._redis.call_many(commands)
            self.is_needed = not own
            return not waiting and not own
        return False

    async def get(self, arrived: asyncio.Queue[T]) -> T | None:
        """Wait for the next entry of a pushed request's queue; return `None` if another gateway has taken it."""
        while self.is_needed:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CHECK_S):
                    return await arrived.get()
            if await self.has_taken_all() and arrived.empty():
                return None
        return await arrived.get()
