"""Redis failover handling: drops all connections to a server that has been demoted from primary to replica.

A client notices the demotion when a write is rejected. All clients of that server then reconnect, because those that
only read would get no error and keep reading stale data.
"""

import asyncio
from typing import Protocol
from weakref import WeakKeyDictionary, WeakSet


class ReconnectableClient(Protocol):
    """The interface of a Redis client that can be told to reconnect when its server becomes a replica in a failover."""

    def leave(self) -> None:
        """Stop using the current Redis connections, whose server has become a replica; later commands open new ones."""
        ...


_CLIENTS: WeakKeyDictionary[asyncio.AbstractEventLoop, dict[str, WeakSet[ReconnectableClient]]] = WeakKeyDictionary()
"""The Redis clients to reconnect when their server becomes a replica, by event loop and by server address."""


def connected(client: ReconnectableClient, server: str) -> None:
    """Register a client so that it is told to reconnect if `server` becomes a replica.

    Call this in the event loop that uses the client.
    """
    _CLIENTS.setdefault(asyncio.get_running_loop(), {}).setdefault(server, WeakSet()).add(client)


def leave(server: str) -> None:
    """Tell all clients of the Redis address `server` to reconnect, because that server has become a replica.

    Only clients in the current event loop are told.
    """
    for client in list(_CLIENTS.get(asyncio.get_running_loop(), {}).get(server, ())):
        client.leave()
