"""A site's programs on a Redis that fails over. They wait for the replica, and keep their record outside Redis."""

import asyncio
import json
import time
from functools import partial
from itertools import count
from typing import Any

from redis.exceptions import RedisError

from tests.faults.programs_side import (
    EXPIRES_S,
    PLAIN,
    RETURNS,
    ProgramsSide,
    exchange,
    key_of,
    options_of,
    request,
    response_to,
)
from tests.support.replicated import Node, Replicated

STEP_S = 0.05
_ALL = 10**6


class ConfirmedRedis:
    """A client of the current primary. A command returns only when each running replica has everything that it saw."""

    def __init__(self, group: Replicated) -> None:
        self._group = group

    def __getattr__(self, command: str) -> Any:
        return partial(self._call, command)

    async def aclose(self) -> None:
        """Do nothing: the connections belong to the group."""

    async def _call(self, command: str, *words: Any) -> Any:
        node = self._group.primary
        call = asyncio.create_task(_confirmed(node, max(1, len(self._group.replicas)), command, *words))
        try:
            while not call.done():
                await asyncio.wait([call], timeout=0.1)
                if self._group.primary is not node:
                    raise RedisError("another primary")
            return call.result()
        finally:
            call.cancel()
            await asyncio.gather(call, return_exceptions=True)


async def _confirmed(node: Node, wanted: int, command: str, *words: Any) -> Any:
    async with node.client.pipeline(transaction=False) as pipe:
        getattr(pipe, command)(*words)
        pipe.publish("faults", "")  # WAIT covers only the writes of its connection, and a repeated step makes none
        result, _, replicas = await pipe.wait(wanted, 1000).execute()
    if replicas < wanted:
        raise RedisError("a replica has not confirmed")
    return result


class RecordingSide(ProgramsSide):
    """Sends and serves plain requests. A failover cannot erase its record of a delivery.

    Attributes:
        newest: the highest number of a request that has ended.
    """

    def __init__(self, name: str, redis: Any, seed: int) -> None:
        super().__init__(name, redis, seed)
        self.newest = -1
        self._due: list[tuple[str, str]] = []
        self._seen: list[str] = []
        self._responses: list[dict[str, Any]] = []

    async def push(self, numbers: range, receiver: int) -> None:
        for key in (f"{self.name}:{number}" for number in numbers):
            text = request(key, receiver, EXPIRES_S, int(time.time()), options_of(key, self._seed))
            self._due.append(("msgbus.system.local", text))
        self.pushed += len(numbers)

    async def serve_and_collect(self) -> None:
        pops = {RETURNS: _ALL, f"msgbus.{PLAIN}": _ALL}
        for step in count():
            due, self._due = self._due, []
            for name, fields in await exchange(self._redis, "faults-plain", step, due, pops):
                if name == RETURNS:
                    self._responses.append(fields | {"dat": key_of(fields["dat"])})
                    self.answered += 1
                    self.newest = max(self.newest, int(fields["ref"].rpartition(":")[2]))
                else:
                    self._seen.append(key_of(fields["dat"]))
                    self._due.append((fields["ret"], json.dumps(response_to(fields))))
            await asyncio.sleep(STEP_S)

    async def seen(self) -> list[str]:
        return self._seen

    async def answers(self) -> list[dict[str, Any]]:
        return self._responses
