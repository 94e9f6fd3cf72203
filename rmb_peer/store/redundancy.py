"""Warns while Redis works, but would not survive the failure that its Sentinels or replicas are for."""

import time
from collections.abc import Iterable, Iterator

from redis.exceptions import NoPermissionError, ResponseError

from rmb_peer.runtime.problems import Problem, Severity
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.full import Call
from rmb_peer.store.info import info_of
from rmb_peer.store.replicas import setup_warnings
from rmb_peer.store.watch import SentinelWatch, watch_of

SETTLE_S = 15.0
"""Seconds for which a fault must last. A restart takes less, and Sentinels look for replicas every 10 s."""

_RESTORE_REPLICAS = (
    "start the replicas, and check their `masterauth` and the Sentinels' `auth-pass`; "
    "after removing a replica, run SENTINEL RESET on each Sentinel"
)


class LastingFaults:
    """The faults that every check has found for some time."""

    def __init__(self) -> None:
        self._since_s: dict[Problem, float] = {}
        self._read_s = 0.0

    def problems(self) -> list[Problem]:
        """Return the faults that have lasted long enough."""
        return [one for one, since_s in self._since_s.items() if self._read_s - since_s >= self._settle_s(one)]

    def _settle_s(self, problem: Problem) -> float:
        return SETTLE_S

    def _note(self, found: Iterable[Problem]) -> None:
        self._read_s = time.monotonic()
        self._since_s = {problem: self._since_s.get(problem, self._read_s) for problem in found}


class RedisRedundancy(LastingFaults):
    """The lasting faults of the Sentinels and replicas that the address of a single primary names."""

    def __init__(self, address: StoreAddress, call: Call) -> None:
        super().__init__()
        self._address = address
        self._call = call
        self._may_read_info = True

    async def refresh(self) -> None:
        """Look for faults. Without Sentinels and required replicas, this sends no command."""
        primary = self._address.primary
        required = self._address.replicas
        watch = watch_of(primary) if primary is not None and primary.name else None
        if watch is None and not required:
            return
        connected = await self._connected()
        found = list(_sentinel_problems(watch, connected)) if isinstance(watch, SentinelWatch) else []
        self._note([*found, *map(unsafe_replicas, setup_warnings(connected or 0, required, primary))])

    async def _connected(self) -> int | None:
        """Return the number of the primary's replicas, if it tells."""
        if self._may_read_info:
            try:
                return int(info_of(await self._call("INFO", "replication"))["connected_slaves"])
            except (ResponseError, KeyError) as error:
                self._may_read_info = not isinstance(error, NoPermissionError)  # repeats would fill the ACL log
        return None


def unsafe_replicas(warning: str, server: str = "Redis") -> Problem:
    """Return the problem for a warning in the form "observation: advice"."""
    return Problem("replicas_unsafe", Severity.WARNING, *f"{server} {warning}".split(": ", 1))


def _sentinel_problems(watch: SentinelWatch, connected: int | None) -> Iterator[Problem]:
    for text, advice in watch.faults().values():
        yield Problem("sentinel_unusable", Severity.WARNING, f"The Sentinel {text}", advice)
    seen = watch.replicas()
    usable = seen.online if connected is None else min(seen.online, connected)
    if not usable:
        cause = "No failover is possible, because the Sentinels know no working replica of Redis"
        yield Problem("replicas_missing", Severity.WARNING, cause, _RESTORE_REPLICAS)
    elif usable < seen.known:
        cause = f"Redis has only {usable} of its {seen.known} replicas"
        yield Problem("replicas_missing", Severity.WARNING, cause, _RESTORE_REPLICAS)
