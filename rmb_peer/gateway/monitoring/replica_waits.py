"""Warns of programs that wait for more replicas than confirm, such as workers with `?replicas=N`.

The gateway may need fewer replicas, so the only sign is that CLIENT LIST keeps showing clients blocked in WAIT.
That is no error, because a program's own client may go on after its timeout. The service checks report held requests.
"""

import asyncio
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any

from redis.asyncio import Redis

from rmb_peer.queues.keys import GATEWAY_CLIENT_PREFIX
from rmb_peer.runtime.problems import Problem, Severity
from rmb_peer.store.library import AWAY

LONG_S = 0.75
"""Seconds from which a WAIT is long. Workers give up after 2 s; the SDK allows a slow replica 0.5 s."""

LASTING_S = 25.0
"""Seconds for which long waits must recur. A replica's restart usually takes less."""

QUIET_S = 12.0
"""Seconds without a long wait after which the workers count as running. They try again at least every 7 s."""

_LOOK_AT_S = 0.8
"""When to look, within each second of Redis's clock. Every WAIT of 2 s is then seen once as long."""

_PROBLEM = Problem(
    "replicas_missing",
    Severity.WARNING,
    "Programs keep waiting for replicas of Redis that do not confirm. Workers with `?replicas=N` take no requests then",
    "start or reconnect the replicas (see INFO replication), or lower the number that those programs wait for. "
    "CLIENT LIST shows the programs with cmd=wait",
)


class ReplicaWaits:
    """Follows the clients that wait for replicas. It sends no command until `notice` has seen one."""

    def __init__(self, open_redis: Callable[[], Redis]) -> None:
        self._open_redis = open_redis
        self._noticed = asyncio.Event()
        self._is_lasting = False

    def notice(self, clients: Iterable[Mapping[str, str]]) -> None:
        """Take a reply to CLIENT LIST, and start to follow the waits if one may be long."""
        if any(map(_seconds_in_wait, clients)):
            self._noticed.set()

    async def run(self) -> None:
        """Follow the waits whenever one was noticed, until cancelled."""
        while True:
            await self._noticed.wait()
            with suppress(*AWAY):  # other tasks report a failing Redis
                async with self._open_redis() as redis:
                    await self._follow(redis)
            self._is_lasting = False
            self._noticed.clear()

    def problems(self) -> Iterator[Problem]:
        """Yield a warning while long waits keep recurring."""
        if self._is_lasting:
            yield _PROBLEM

    async def _follow(self, redis: Redis) -> None:
        """Look once a second, until no wait has been long for `QUIET_S`."""
        database = str(redis.connection_pool.connection_kwargs.get("db") or 0)
        first_s = None
        last_s = time.monotonic()
        while time.monotonic() - last_s < QUIET_S:
            clients: Any = await redis.client_list()
            fraction_s = (await redis.time())[1] / 1e6
            seconds = max((_seconds_in_wait(one) for one in clients if one.get("db") == database), default=0)
            if seconds - 1 + fraction_s >= LONG_S:  # the wait may have begun at the very end of its first second
                last_s = time.monotonic()
                first_s = first_s or last_s
                self._is_lasting = last_s - first_s >= LASTING_S
            await asyncio.sleep(1 + _LOOK_AT_S - fraction_s)


def _seconds_in_wait(client: Mapping[str, str]) -> int:
    """Return how many new seconds Redis's clock has begun during a client's WAIT; 0 for a gateway or without a WAIT."""
    is_waiting = client.get("cmd") == "wait" and "b" in client.get("flags", "")
    is_gateway = client.get("name", "").startswith(GATEWAY_CLIENT_PREFIX)
    return int(client.get("idle", 0)) if is_waiting and not is_gateway else 0
