"""The publications of one `Topic` that await the gateway's receipts. Concurrent callers share each read."""

import asyncio
import time
from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import asynccontextmanager

from rmb_peer.queues.codec.topic_messages import TopicEntry, read_message
from rmb_peer.sdk.errors import StoreUnavailable
from rmb_peer.store import exceptions
from rmb_peer.store.client import StoreClient
from rmb_peer.store.errors import reason_of
from rmb_peer.store.url import public_url

IN_FLIGHT_MAX = 256
IN_FLIGHT_BYTES_MAX = 2**20
"""Limits on the unconfirmed messages: far below a full receipt list, and about one message of the largest size."""

READ_S = 0.25
"""The longest wait in one read. Callers check their timeouts between reads."""


class Receipts:
    """Limits the messages in flight, and gives each caller its receipts from the Redis list `list_name`."""

    def __init__(self, redis: StoreClient, url: str, list_name: str) -> None:
        self.list_name = list_name
        self._redis = redis
        self._url = url
        self._awaited: dict[str | None, TopicEntry | None] = {}
        self._size_bytes = 0
        self._freed = asyncio.Event()
        self._reading: asyncio.Task[str | None] | None = None

    @asynccontextmanager
    async def expecting(self, messages: Mapping[str | None, bytes]) -> AsyncIterator[None]:
        """Wait for room for encoded messages, given by reference, and keep their receipts within the block.

        Messages that exceed the limits by themselves wait until nothing else is in flight.
        """
        references, size_bytes = list(messages), sum(map(len, messages.values()))
        while self._awaited and (
            len(self._awaited) + len(references) > IN_FLIGHT_MAX or self._size_bytes + size_bytes > IN_FLIGHT_BYTES_MAX
        ):
            self._freed.clear()
            await self._freed.wait()
        self._awaited.update(dict.fromkeys(references))
        self._size_bytes += size_bytes
        try:
            yield
        finally:
            for reference in references:
                del self._awaited[reference]
            self._size_bytes -= size_bytes
            self._freed.set()

    async def wait_for(self, references: Collection[str | None], timeout_s: float) -> list[TopicEntry]:
        """Return the receipts for `references` as soon as there is one, or none after the timeout.

        Raises:
            StoreUnavailable: Redis is unavailable.
        """
        until_s, is_over = time.monotonic() + timeout_s, False
        while not (arrived := [one for one in map(self._awaited.get, references) if one is not None]) and not is_over:
            is_over = time.monotonic() >= until_s  # one more read, because this process may have been stalled
            if self._reading is None or self._reading.done():
                self._reading = asyncio.create_task(self._read(min(READ_S, timeout_s)))
            if (reason := await asyncio.shield(self._reading)) is not None:
                raise StoreUnavailable(public_url(self._url), reason)
        return arrived

    async def _read(self, timeout_s: float) -> str | None:
        """Pop the next receipts. Return the reason if Redis fails."""
        try:
            if popped := await self._redis.call(("BRPOP", self.list_name, timeout_s)):
                self._keep(popped[1])
                if len(self._awaited) > 1:
                    for raw in await self._redis.call(("RPOP", self.list_name, IN_FLIGHT_MAX)) or ():
                        self._keep(raw)
        except exceptions.away() as error:
            return reason_of(error)
        return None

    def _keep(self, raw: bytes) -> None:
        receipt = read_message(raw)
        if receipt.reference in self._awaited:  # otherwise its caller has given up
            self._awaited[receipt.reference] = receipt

    async def close(self) -> None:
        """Close the connection. Waiting callers get `StoreUnavailable`."""
        await self._redis.close()
        if self._reading is not None:
            await asyncio.wait([self._reading])
