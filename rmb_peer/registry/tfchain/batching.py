"""Batching of concurrent twin lookups into one chain query.

While a query is in flight, ids accumulate for the next, so a slow node costs a round trip per batch, not per twin.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from itertools import islice
from typing import Generic, TypeVar

from rmb_peer.registry.errors import RegistryUnavailable

Value = TypeVar("Value")


class Batcher(Generic[Value]):
    """A batcher that combines concurrent lookups by id into queries of at most `batch_max` ids."""

    def __init__(self, ask: Callable[[Sequence[int]], Awaitable[Mapping[int, Value]]], batch_max: int) -> None:
        """Create the batcher.

        Args:
            ask: returns a value for each given id, or raises `RegistryUnavailable`.
            batch_max: the maximum number of ids per call.
        """
        self._query = ask
        self._batch_max = batch_max
        self._waiting: dict[int, asyncio.Future[Value]] = {}
        self._task: asyncio.Task[None] | None = None

    async def get(self, number: int) -> Value:
        """Look up the id `number` in one tfchain query together with other callers' ids, and return the result for this
        id.

        Raises:
            RegistryUnavailable: the query failed.
        """
        future = self._waiting.get(number)
        if future is None:
            future = self._waiting[number] = asyncio.get_running_loop().create_future()
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run(), name="tfchain reads")
        return await asyncio.shield(future)  # shared with other callers

    async def close(self) -> None:
        """Stop batching; waiting callers get `RegistryUnavailable`."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        waiting, self._waiting = self._waiting, {}
        _fail(waiting.values(), RegistryUnavailable("the registry was closed"))

    async def _run(self) -> None:
        while self._waiting:
            batch = dict(islice(self._waiting.items(), self._batch_max))
            for number in batch:
                del self._waiting[number]
            try:
                answers = await self._query(list(batch))
            except RegistryUnavailable as error:
                _fail(batch.values(), error)
                continue
            except BaseException:
                _fail(batch.values(), RegistryUnavailable("the registry was closed"))
                raise
            for number, future in batch.items():
                if not future.done():
                    future.set_result(answers[number])


def _fail(futures: Iterable["asyncio.Future[Value]"], error: RegistryUnavailable) -> None:
    for future in futures:
        if not future.done():
            future.set_exception(type(error)(error.detail))  # a copy each, since raising mutates an exception
            future.exception()  # mark as retrieved: its callers may be gone
