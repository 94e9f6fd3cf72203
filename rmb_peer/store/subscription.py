"""A Redis connection that receives publications."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from typing import Any, Self

from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import pack


class Subscription(StoreClient):
    """The part of redis-py's `PubSub` that this project uses. After an error it is useless: create another one.

    Publications wait in memory until they are read.
    """

    def __init__(self, address: StoreAddress, answer_s_max: float, *, is_closed: bool) -> None:
        """`answer_s_max` limits the wait for the login. With `is_closed`, subscribing fails."""
        super().__init__(replace(address, replicas=0), answer_s_max=answer_s_max)
        self._closed = is_closed
        self._replies: asyncio.Queue[Any] = asyncio.Queue()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    aclose = StoreClient.close

    def leave(self) -> None:
        """Stay connected, because a replica passes on the publications of its primary."""

    async def subscribe(self, *channels: str | bytes) -> None:
        """Subscribe to channels. Each confirmation, or an error, arrives as a message."""
        await self.execute_command("SUBSCRIBE", *channels)

    async def execute_command(self, *words: str | bytes) -> None:
        """Send the command that subscribes. Call this once."""
        (await self.connect()).listen(pack(words), self._replies.put_nowait)

    async def parse_response(self) -> Any:
        """Return the next confirmation or publication, as the server has sent it.

        Raises:
            exceptions.RedisError: the server has rejected the subscription, or the connection has closed.
        """
        reply = await self._replies.get()
        if isinstance(reply, Exception):
            self._replies.put_nowait(reply)
            raise reply
        return reply

    async def get_message(self, ignore_subscribe_messages: bool = False, *, timeout: float | None) -> Any:
        """Return the type, channel and data of `parse_response`; `None` if it is ignored, or after `timeout`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                kind, channel, data = await self.parse_response()
            if kind == b"message" or not ignore_subscribe_messages:
                return {"type": kind.decode(), "channel": channel, "data": data}
        return None
