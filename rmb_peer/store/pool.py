"""A pool of `StoreClient`s, for callers that block or give up, and so cannot share a connection."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

from rmb_peer.runtime.concurrency.tasks import TaskSet
from rmb_peer.store import exceptions
from rmb_peer.store.address import Command, StoreAddress
from rmb_peer.store.client import CLOSED, StoreClient, close_with
from rmb_peer.store.errors import StoreCause, store_cause

_WITHOUT_DATA = frozenset(("CLIENT", "COMMAND", "CONFIG", "HELLO", "INFO", "PING", "SCRIPT", "TIME"))
"""Commands that wait for no replica, because they neither read nor write keys."""


class ClientPool:
    """Gives each command or pipeline a connection of its own, and closes that connection if the caller is cancelled.

    Attributes:
        address: the server's address, for new connections.
    """

    def __init__(self, address: StoreAddress, *, answer_s_max: float, size: int, free_s_max: float | None) -> None:
        """At most `size` calls are in flight. Another one waits up to `free_s_max` for its turn."""
        self.address = address
        self._answer_s_max = answer_s_max
        self._free_s_max = free_s_max
        self._turns = asyncio.Semaphore(size)
        self._clients: set[StoreClient] = set()
        self._idle: dict[int, list[StoreClient]] = defaultdict(list)  # by the number of replicas that they wait for
        self._closing: TaskSet[asyncio.Task[None]] = TaskSet()
        self._closed = False
        close_with(self, self._clients)

    @property
    def peers(self) -> set[str]:
        """The IP addresses of the open TCP connections."""
        return {peer for client in self._clients for peer in client.peers}

    async def call(self, command: Command) -> Any:
        """Send a command; see `StoreClient.call`."""
        async with self._client_for([command]) as client:
            return await client.call(command)

    async def call_each(self, commands: Sequence[Command]) -> list[Any]:
        """Send a pipeline; see `StoreClient.call_each`."""
        async with self._client_for(commands) as client:
            return await client.call_each(commands)

    async def close(self) -> None:
        """Close the pool permanently. Pending commands and all later calls fail."""
        self._closed = True
        for client in list(self._clients):
            self._drop(client)
        await asyncio.shield(asyncio.gather(*self._closing))

    @asynccontextmanager
    async def _client_for(self, commands: Iterable[Command]) -> AsyncIterator[StoreClient]:
        replicas = self.address.replicas
        if replicas and _WITHOUT_DATA.issuperset(str(command[0]).upper() for command in commands):
            replicas = 0
        idle = self._idle[replicas]
        try:
            async with asyncio.timeout(self._free_s_max if self._turns.locked() else None):
                await self._turns.acquire()
        except TimeoutError:
            raise exceptions.ConnectionError("No connection available.") from None
        try:
            if self._closed:
                raise exceptions.ConnectionError(CLOSED)
            client = idle.pop() if idle else self._new_client(replicas)
            try:
                yield client
            except asyncio.CancelledError:  # the command may block, or the connection may be dead
                self._drop(client)
                raise
            except exceptions.TimeoutError as error:
                if store_cause(error) is StoreCause.SILENT:
                    raise exceptions.TimeoutError(f"Timeout reading from {self.address.name}") from None
                raise
            finally:
                if client in self._clients:
                    idle.append(client)
        finally:
            self._turns.release()

    def _new_client(self, replicas: int) -> StoreClient:
        client = StoreClient(replace(self.address, replicas=replicas), answer_s_max=self._answer_s_max)
        self._clients.add(client)
        return client

    def _drop(self, client: StoreClient) -> None:
        self._clients.discard(client)
        self._closing.keep(asyncio.create_task(client.close()))
