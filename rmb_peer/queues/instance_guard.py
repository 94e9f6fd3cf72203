"""Lets only one gateway use a store: a second one would send the same messages again.

The connections of a gateway have a name in CLIENT LIST. They end with their process, so no lock delays a restart. If
two gateways see each other, the one that connected later ends.
"""

import asyncio
import logging
from typing import Any

from redis import exceptions
from redis.asyncio import Redis

from rmb_peer.protocol.errors import OtherError
from rmb_peer.queues.keys import GATEWAY_CLIENT_PREFIX
from rmb_peer.runtime.logs import event, get_logger

PATIENCE_S = 5.0
"""Longest wait for the connections of a killed predecessor to end; usually that takes milliseconds."""

DEAD_IDLE_S = 60
"""A gateway uses its store every five seconds. One that was silent for this long has lost its machine or its network;
its connections are closed, so that it cannot go on later."""

_POLL_S = 0.1
_LOG = get_logger("gateway")


class AnotherGateway(OtherError):
    """Another gateway uses this store."""

    def __init__(self, detail: str) -> None:
        super().__init__(
            f"another gateway uses this Redis database ({detail}): stop it, or give each gateway a database of its "
            "own, such as --redis redis://localhost:6379/1"
        )


def gateway_client_name(random_bytes: bytes) -> str:
    """The name of all connections of one gateway."""
    return GATEWAY_CLIENT_PREFIX + random_bytes.hex()


class InstanceGuard:
    """Other gateways on the store of this one."""

    def __init__(self, redis: Redis, own_name: str) -> None:
        """Nothing is asked yet.

        Args:
            redis: a client whose connections are called `own_name`.
            own_name: see `gateway_client_name`.
        """
        self._redis = redis
        self._own_name = own_name
        self._may_look = True

    async def wait_until_gone(self, patience_s: float = PATIENCE_S) -> None:
        """Return when no older gateway is connected to this database.

        Args:
            patience_s: how long an older one may take to vanish.

        Raises:
            AnotherGateway: it stayed.
            exceptions.RedisError: the store is away.
        """
        clock = asyncio.get_running_loop().time
        until_s = clock() + patience_s
        while (rivals := await self.older()) and clock() < until_s:  # noqa: ASYNC110 - the store tells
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
            event(_LOG, logging.WARNING, "could not close them", reason=str(error))

    async def older(self) -> list[dict[str, str]]:
        """Connections of other gateways to this database, if one of them is older than all of ours.

        Where CLIENT LIST is refused none is seen; a warning says so once.

        Raises:
            exceptions.RedisError: the store is away.
        """
        if not self._may_look:
            return []
        try:
            answer: Any = await self._redis.client_list()
        except exceptions.ResponseError as error:  # NOPERM, or an unknown command at some hosts
            self._may_look = False
            event(
                _LOG,
                logging.WARNING,
                "cannot see whether another gateway uses this store: CLIENT LIST is refused",
                reason=str(error),
            )
            return []
        clients: list[dict[str, str]] = answer
        own = [client for client in clients if client.get("name") == self._own_name]
        if not own:
            return []  # just disconnected: the next look will tell
        asking = next((client for client in own if client.get("cmd", "").startswith("client")), own[0])
        rivals = [
            client
            for client in clients
            if client.get("name", "").startswith(GATEWAY_CLIENT_PREFIX)
            and client["name"] != self._own_name
            and client.get("db") == asking.get("db")  # others of ours may not have selected theirs yet
        ]
        oldest = min(int(client["id"]) for client in own)
        return rivals if any(int(rival["id"]) < oldest for rival in rivals) else []


def describe(rivals: list[dict[str, str]]) -> str:
    """Where they connect from, for how long, and when they were last heard."""
    oldest = max(rivals, key=lambda rival: int(rival["age"]))
    idle_s = min(int(rival["idle"]) for rival in rivals)
    return f"connected from {oldest['addr']} for {oldest['age']} s, last heard {idle_s} s ago"
