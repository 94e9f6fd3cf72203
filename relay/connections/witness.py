"""Keeps the latest progress that each site has told, so that it can notice a rollback (`protocol/progress.py`)."""

import asyncio
from contextlib import suppress

from relay.connections.connection import WebSocketConnection
from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from rmb_peer.protocol.progress import PREFIX, token_in
from rmb_peer.registry.errors import RegistryUnavailable

KEPT_S = 60 * 86400


class Witness:
    """Responds to one such pong of a connection at a time, and ignores others meanwhile."""

    def __init__(self, redis: Store) -> None:
        self._redis = redis
        self._responding: dict[WebSocketConnection, asyncio.Task[None]] = {}

    def on_pong(self, twin: int, connection: WebSocketConnection, payload: bytes) -> None:
        """Take any pong of a site's gateway."""
        if (token := token_in(payload)) is not None and connection not in self._responding:
            self._responding[connection] = task = asyncio.create_task(self._respond(twin, connection, token))
            task.add_done_callback(lambda _: self._responding.pop(connection))

    async def _respond(self, twin: int, connection: WebSocketConnection, token: bytes) -> None:
        """A question stays open if Redis fails: "none" would let the site overwrite the evidence."""
        key = f"{keys.PROGRESS}{twin}"
        with suppress(RegistryUnavailable):
            if token:
                with suppress(RegistryUnavailable):
                    await answer_of(self._redis.set(key, token, ex=KEPT_S))
            else:
                token = await answer_of(self._redis.get(key)) or b""
            await connection.pong(PREFIX + token)
