"""The list of all outboxes, and polls of their states, which on a cluster do not wait for a shard that hangs."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Generic, TypeVar

from relay.store.client import STORE_ERRORS, Store, is_cluster, unless_shard_hangs
from relay.store.keys import OUTBOXES
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.store.full import call_despite_full
from rmb_peer.store.topology import SILENT_S

View = TypeVar("View")


class OutboxIndex:
    """The Redis set of the relays that have an outbox. Methods may raise `STORE_ERRORS`.

    While the set's shard is unavailable, the outboxes that were last seen in it keep working. Only new ones wait.
    """

    def __init__(self, store: Store) -> None:
        self._store: Any = store  # the standalone and cluster clients have incompatible type hints
        self._listed: set[str] | None = None
        self._unconfirmed: set[str] = set()

    async def add(self, name: str) -> None:
        """Add a relay. If it was listed before and the shard is unavailable, `names` adds it later."""
        add = partial(self._store.sadd, OUTBOXES, name)
        if self._listed is None or name not in self._listed:
            await add()
            if self._listed is not None:
                self._listed.add(name)
            return
        try:
            await unless_shard_hangs(self._store, OUTBOXES, add)
        except STORE_ERRORS:
            self._unconfirmed.add(name)

    async def remove(self, name: str) -> None:
        """Remove a relay."""
        if self._listed is not None:
            self._listed.discard(name)
        await unless_shard_hangs(self._store, OUTBOXES, partial(self._store.srem, OUTBOXES, name))

    async def names(self) -> list[str]:
        """Return the sorted names. On a cluster, return the last known ones while the set cannot be read."""
        if self._listed is None or not is_cluster(self._store):
            return await self._read()
        with suppress(*STORE_ERRORS):
            return await unless_shard_hangs(self._store, OUTBOXES, self._read)
        return sorted(self._listed)

    async def _read(self) -> list[str]:
        if unconfirmed := set(self._unconfirmed):
            await call_despite_full(self._store.execute_command, "SADD", OUTBOXES, *unconfirmed)
            self._unconfirmed -= unconfirmed
        self._listed = {member.decode() for member in await self._store.smembers(OUTBOXES)}
        return sorted(self._listed)


class Polls(Generic[View]):
    """Polls many outboxes at once. One that does not respond delays a single poll, by `SILENT_S`."""

    def __init__(self) -> None:
        self._late: dict[str, asyncio.Task[View | None]] = {}

    async def poll(self, names: Sequence[str], look: Callable[[str], Coroutine[Any, Any, View]]) -> dict[str, View]:
        """Return the results of `look` that arrive in time. Skip each outbox whose previous call is still pending."""

        async def attempt(name: str) -> View | None:
            with suppress(*STORE_ERRORS):
                return await look(name)
            return None

        self._late = {name: task for name, task in self._late.items() if not task.done()}
        tasks = {name: asyncio.create_task(attempt(name)) for name in names if name not in self._late}
        self._late |= tasks
        if tasks:
            await asyncio.wait(tasks.values(), timeout=SILENT_S)
        return {name: view for name, task in tasks.items() if task.done() and (view := task.result()) is not None}

    async def close(self) -> None:
        """Cancel the pending calls."""
        await end_tasks(self._late.values())
