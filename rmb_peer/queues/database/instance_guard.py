"""A guard against two gateways sharing one Redis database, which would send messages twice.

Gateways recognise each other by their connection names in CLIENT LIST. Connections close with their process, so no
stale lock delays a restart. If two gateways see each other, the one that connected later exits.
"""

import asyncio
import logging
from typing import Any

from redis import exceptions
from redis.asyncio import Redis

from rmb_peer.protocol.errors import OtherError
from rmb_peer.queues.keys import ACTIVE_CLIENT_PREFIX, GATEWAY_CLIENT_PREFIX
from rmb_peer.runtime.logs import event, get_logger

TIMEOUT_S = 5.0
"""Maximum seconds that a starting gateway waits for a killed gateway's Redis connections to close.

They usually close within milliseconds.
"""


DEAD_IDLE_S = 60
"""Seconds without Redis commands after which another gateway counts as dead.

A live gateway uses Redis every five seconds. A dead gateway's connections are closed, so that it cannot resume later.
"""

_POLL_S = 0.1
_LOG = get_logger("gateway")


class AnotherGateway(OtherError):
    """Another gateway uses the same Redis database."""

    def __init__(self, detail: str) -> None:
        super().__init__(
            f"another gateway uses this Redis database ({detail}): stop it, or give each gateway a database of its "
            "own, such as --redis redis://localhost:6379/1"
        )


def gateway_client_name(random_bytes: bytes) -> str:
    """Return the Redis client name for all connections of one gateway instance."""
    return GATEWAY_CLIENT_PREFIX + random_bytes.hex()


class InstanceGuard:
    """A detector of other gateways connected to the same Redis database.

    Attributes:
        is_listed: whether `older` has found this gateway's own connections. If not, `instance_key` does this job.
        clients: what `older` has last read with CLIENT LIST, which is too costly to repeat for other checks.
    """

    def __init__(self, redis: Redis, own_name: str, fenced: bool = False) -> None:
        """Create the guard without querying Redis.

        Args:
            redis: a client whose connections are named `own_name`.
            own_name: see `gateway_client_name`.
            fenced: ignore gateways with `--standby`, because this one holds the lease and its fence stops them.
        """
        self.is_listed = False
        self.clients: list[dict[str, str]] = []
        self._redis = redis
        self._own_name = own_name
        self._fenced = fenced
        self._can_list_clients = True

    async def wait_until_gone(self, patience_s: float = TIMEOUT_S) -> None:
        """Wait until no older gateway is connected to this database, closing the connections of a dead one.

        Args:
            patience_s: how long an older gateway may take to disconnect.

        Raises:
            AnotherGateway: an older gateway is still active.
            exceptions.RedisError: Redis is unavailable.
        """
        clock = asyncio.get_running_loop().time
        until_s = clock() + patience_s
        while (rivals := await self.older()) and clock() < until_s:  # noqa: ASYNC110  # Redis must be polled
            await asyncio.sleep(_POLL_S)
        if not rivals:
            return
        if any(int(rival["idle"]) < DEAD_IDLE_S for rival in rivals):
            raise AnotherGateway(describe(rivals))
        event(_LOG, logging.WARNING, "closing the connections of a gateway that is gone", who=describe(rivals))
        try:
            for rival in rivals:
                await self._redis.client_kill_filter(_id=rival["id"])
        except exceptions.ResponseError as error:
            event(_LOG, logging.WARNING, "could not close a dead gateway's connections", reason=str(error))

    async def older(self) -> list[dict[str, str]]:
        """Look for an older gateway on this Redis database: one that connected before this gateway did.

        If there is one, return the `CLIENT LIST` entries of all other gateways. Otherwise return an empty list. If
        Redis denies CLIENT LIST, return an empty list and log that once.

        Raises:
            exceptions.RedisError: Redis is unavailable.
        """
        self.clients = []
        if not self._can_list_clients:
            return []
        try:
            answer: Any = await self._redis.client_list()
        except exceptions.ResponseError as error:  # NOPERM, or an unknown command at some hosts
            if self.is_listed and not isinstance(error, exceptions.NoPermissionError):
                raise  # it has worked before, so this is an outage
            self._can_list_clients = False
            event(_LOG, logging.INFO, "CLIENT LIST is denied: a second gateway is detected by a key", reason=str(error))
            return []
        clients: list[dict[str, str]] = answer
        self.clients = clients
        own = [client for client in clients if client.get("name") == self._own_name]
        if not own:
            return []  # Redis denies connection names, or hides its clients
        self.is_listed = True
        current = next((client for client in own if client.get("cmd", "").startswith("client")), own[0])
        rivals = [
            client
            for client in clients
            if client.get("name", "").startswith(GATEWAY_CLIENT_PREFIX)
            and client["name"] != self._own_name
            and not (self._fenced and client["name"].startswith(ACTIVE_CLIENT_PREFIX))
            and client.get("db") == current.get("db")  # our other connections may not have run SELECT yet
        ]
        oldest = min(int(client["id"]) for client in own)
        return rivals if any(int(rival["id"]) < oldest for rival in rivals) else []


def describe(rivals: list[dict[str, str]]) -> str:
    """Return text for an error message about another gateway on the same Redis: its address, age and idle time.

    `rivals` are the `CLIENT LIST` entries of that gateway's connections.
    """
    oldest = max(rivals, key=lambda rival: int(rival["age"]))
    idle_s = min(int(rival["idle"]) for rival in rivals)
    return f"connected from {oldest['addr']} for {oldest['age']} s, last active {idle_s} s ago"
