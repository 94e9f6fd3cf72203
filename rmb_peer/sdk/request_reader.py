"""Takes a command's requests for all its free workers, on one Redis connection.

Each request moves straight to the lease list of the worker that will run it, so none waits in this process.
"""

import asyncio
import contextlib
import logging
import math
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable
from itertools import islice

from redis.exceptions import NoPermissionError, OutOfMemoryError, ResponseError

from rmb_peer.queues import keys
from rmb_peer.queues.scripts import lua
from rmb_peer.runtime.concurrency.tasks import Stopped, end_tasks, is_set_within, unless_stopped
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.sdk.batches import batch_size
from rmb_peer.sdk.reconnect import RedisRetryBackoff
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import ANSWER_S_MAX, StoreConnection, pack
from rmb_peer.store.full import POLL_S, pipeline_despite_full, raise_unless_full
from rmb_peer.store.library import AWAY
from rmb_peer.store.script import KeyedScript

TAKE_S_MAX = 2
"""Timeout, in whole seconds, of the Redis BLMOVE that waits for a request.

Redis keeps the wait of a silent connection. It must end before the silence is noticed, or it could outlive the service.
"""

TAKE_ASLEEP_S_MAX = 1
"""Timeout of that BLMOVE if the Redis user may not run CLIENT UNBLOCK, so that shutdown must wait for it."""

RECHECK_S = 5.0
"""Minimum seconds between looks at a free lease list whose move got no reply. Redis may still run that move."""

_UNBLOCK_S = 0.05  # CLIENT UNBLOCK is retried, because it may arrive just before the BLMOVE
_PAUSE_S = 0.5
_IS_STOPPING = pack(("EXISTS", keys.STOPPING))
_TAKE_WHEN_FULL = KeyedScript(lua("take_when_full.lua"))
_KEEP_OLDEST = KeyedScript(lua("keep_oldest.lua"))
_LOG = get_logger("serve")


class RequestReader(ABC):
    """Gives requests to the workers that wait in `take`. A subclass chooses the requests."""

    def __init__(
        self, url: str, command: str, store: StoreClient, is_fresh: Callable[[], bool], stopping: asyncio.Event
    ) -> None:
        """Create the reader.

        Args:
            url: the Redis URL, for log messages.
            command: the command whose list is read.
            store: the service's connection for commands that do not block.
            is_fresh: returns whether the heartbeat is recent enough for the leases to be valid.
            stopping: once this is set, no further move begins.
        """
        self._url = url
        self._queue = keys.command_list(command)
        self._store = store
        self._is_fresh = is_fresh
        self._stopping = stopping
        self._free: dict[str, asyncio.Future[bytes | None]] = {}
        self._batch = 1
        self._check_at_s: dict[str, float] = {}  # by lease list whose move got no reply
        self._gateway_stops = False
        self._users = 0
        self._task: asyncio.Task[None] | None = None

    @contextlib.asynccontextmanager
    async def in_use(self) -> AsyncIterator[None]:
        """Enclose a worker's calls of `take`. The reader closes when the last leaves, or when one is cancelled."""
        self._users += 1
        try:
            yield
        except BaseException:
            await self._close()  # now, because another worker's handler may need long to clean up
            raise
        self._users -= 1
        if not self._users:
            await self._close()

    async def take(self, lease_list: str) -> bytes | None:
        """Wait until a request has been moved to `lease_list`, and return it. Return `None` when stopping."""
        if self._stopping.is_set():
            return None
        self._free[lease_list] = asyncio.get_running_loop().create_future()
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run())
        return await self._free[lease_list]

    async def rest(self, busy: asyncio.Future[object]) -> None:
        """Keep a worker waiting until `busy` ends in any way, or the service stops."""
        with contextlib.suppress(Stopped):
            await unless_stopped(asyncio.wait([asyncio.gather(busy, return_exceptions=True)]), self._stopping)

    async def stop(self) -> None:
        """Take no more requests. Those that Redis is moving now still reach their workers."""
        self._stopping.set()

    @abstractmethod
    async def _move(self, names: list[str]) -> list[bytes | None]:
        """Try to move one request to each of these lease lists, and return what each got."""

    async def _close(self) -> None:
        await end_tasks([self._task] if self._task else [])

    async def _run(self) -> None:
        try:
            await self._fill()
        except Exception as error:  # noqa: BLE001 - the workers raise it, instead of waiting forever
            for taken in self._free.values():
                if not taken.done():
                    taken.set_exception(error)
        for name in list(self._free):
            self._give(name, None)

    async def _fill(self) -> None:
        """Take requests until no worker is free, or the service stops."""
        backoff = RedisRetryBackoff(self._url)
        has_checked = False
        while self._free and not self._stopping.is_set():
            unsure = [] if has_checked else self._due_for_check()
            names = unsure or list(islice(self._free, self._batch))
            try:
                entries = await (self._held(names) if unsure else self._move(names))
                if self._gateway_stops:
                    await self._pause(names)
                    continue
                if not self._is_fresh() and any(entries):  # this process stalled, so a janitor may have requeued them
                    entries = await self._held(names)
            except AWAY as error:
                self._check_at_s.update(dict.fromkeys(names, -math.inf))
                has_checked = False
                await backoff.pause(error, self._stopping)
                continue
            if has_checked := bool(unsure):
                self._check_at_s.update(dict.fromkeys(names, time.monotonic() + RECHECK_S))
            else:
                backoff.done()
            for name, entry in zip(names, entries, strict=True):
                if entry is not None:
                    self._give(name, entry)
            await asyncio.sleep(0)  # the workers record their requests before the next move

    async def _pause(self, names: list[str]) -> None:
        """Put the requests in these lease lists back in order, and wait while the gateway stops."""
        await pipeline_despite_full(
            self._store, [("LMOVE", name, self._queue, "LEFT", "RIGHT") for name in names[::-1]]
        )
        while await self._store.call(("EXISTS", keys.STOPPING)):
            if await is_set_within(self._stopping, _PAUSE_S):
                return
        self._gateway_stops = False

    def _due_for_check(self) -> list[str]:
        now_s = time.monotonic()
        return [name for name, at_s in self._check_at_s.items() if at_s <= now_s and name in self._free]

    async def _held(self, names: list[str]) -> list[bytes | None]:
        """Return the oldest request of each lease list, and put any newer ones back in order."""
        calls = [_KEEP_OLDEST.packed((name, self._queue), ()) for name in reversed(names)]
        return [await self._store.run_packed(call, _KEEP_OLDEST.load) for call in calls][::-1]

    def _give(self, name: str, entry: bytes | None) -> None:
        if not (taken := self._free.pop(name)).done():
            taken.set_result(entry)


class OrderedReader(RequestReader):
    """Takes the oldest requests: a backlog in batches, and otherwise with a blocking move."""

    def __init__(
        self, url: str, command: str, store: StoreClient, is_fresh: Callable[[], bool], stopping: asyncio.Event
    ) -> None:
        super().__init__(url, command, store, is_fresh, stopping)
        self._redis = StoreClient(store.address, answer_s_max=TAKE_S_MAX + ANSWER_S_MAX)
        self._identified: StoreConnection | None = None
        self._client_id = 0  # of `_identified`; 0 if CLIENT UNBLOCK is not permitted
        self._is_moving = self._is_unblocking = False
        self._may_batch = True

    async def stop(self) -> None:
        await super().stop()
        if self._is_unblocking:
            return
        self._is_unblocking = True
        try:
            while self._is_moving and self._client_id:
                await self._store.call(("CLIENT", "UNBLOCK", self._client_id))
                await asyncio.sleep(_UNBLOCK_S)
        except AWAY as error:  # the reader's connection fails too, or its wait times out
            event(_LOG, logging.WARNING, "cannot unblock a waiting worker", reason=str(error))

    async def _close(self) -> None:
        try:
            await super()._close()
        finally:
            await self._redis.close()

    async def _move(self, names: list[str]) -> list[bytes | None]:
        self._batch = 1
        connection = await self._redis.connect()
        if connection is not self._identified:
            self._client_id = await _client_id(connection)
            self._identified = connection
        if self._stopping.is_set():
            return [None] * len(names)
        if len(names) == 1:
            wait_s = TAKE_S_MAX if self._client_id else TAKE_ASLEEP_S_MAX
            moves = [pack(("BLMOVE", self._queue, names[0], "RIGHT", "LEFT", wait_s))]
        else:
            moves = [pack(("LMOVE", self._queue, name, "RIGHT", "LEFT")) for name in names]
        lengths = [pack(("LLEN", name)) for name in (*names, self._queue)]
        self._is_moving = True
        try:
            replies = await connection.send_many([*moves, *lengths, _IS_STOPPING])
        finally:
            self._is_moving = False
        self._gateway_stops = replies.pop() == 1
        entries = [reply if isinstance(reply, bytes) else None for reply in replies[: len(names)]]
        if len(names) > 1 and isinstance(replies[0], NoPermissionError):  # this Redis user may have only BLMOVE
            self._may_batch = False
            return entries
        raise_unless_full(replies)
        if replies[len(names) : -1] != [int(entry is not None) for entry in entries]:  # a replaced connection moved one
            return await self._held(names)
        if isinstance(replies[0], OutOfMemoryError) and not any(entries):
            entries[0] = await self._move_when_full(names[0])
        elif self._may_batch:
            self._batch = max(1, min(replies[-1], batch_size(entries)))
        return entries

    async def _move_when_full(self, name: str) -> bytes | None:
        packed = _TAKE_WHEN_FULL.packed((self._queue, name, keys.LOCAL_REPLIES), ())
        entry: bytes | None = await self._redis.run_packed(packed, _TAKE_WHEN_FULL.load)
        if entry is None:
            await asyncio.sleep(POLL_S)
        return entry


async def _client_id(connection: StoreConnection) -> int:
    """Return a connection's id for CLIENT UNBLOCK, or 0 if Redis denies that command, as many hosted servers do."""
    try:
        client_id = int(await connection.send(pack(("CLIENT", "ID"))))
        await connection.send(pack(("CLIENT", "UNBLOCK", client_id)))  # only tests the permission
    except ResponseError:
        return 0
    return client_id
