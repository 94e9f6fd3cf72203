"""Warns while a site works, but would not survive the failure that its Sentinels, replicas or standbys are for."""

import time
from collections.abc import Iterator, Sequence

from redis.exceptions import NoPermissionError, ResponseError

from rmb_peer.runtime.problems import Problem, Severity
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.full import Call
from rmb_peer.store.info import info_of
from rmb_peer.store.lease_members import Member
from rmb_peer.store.replicas import setup_warnings
from rmb_peer.store.watch import SentinelWatch, watch_of

SETTLE_S = 15.0
"""Seconds for which a fault must last. A restart takes less, and Sentinels look for replicas every 10 s."""

PAIRED_S = 60.0
"""Seconds for which two gateways must run together before one is missed. In a rolling update they overlap for less."""

_RESTORE_REPLICAS = (
    "start the replicas, and check their `masterauth` and the Sentinels' `auth-pass`; "
    "after removing a replica, run SENTINEL RESET on each Sentinel"
)


class RedisRedundancy:
    """The lasting faults of the Sentinels and replicas that a gateway's settings name."""

    def __init__(self, address: StoreAddress, call: Call) -> None:
        self._address = address
        self._call = call
        self._may_read_info = True
        self._since_s: dict[Problem, float] = {}
        self._read_s = 0.0

    async def refresh(self) -> None:
        """Look for faults. Without Sentinels and required replicas, this sends no command."""
        primary = self._address.primary
        required = self._address.replicas
        watch = watch_of(primary) if primary is not None and primary.name else None
        if watch is None and not required:
            return
        connected = await self._connected()
        found = list(_sentinel_problems(watch, connected)) if isinstance(watch, SentinelWatch) else []
        for warning in setup_warnings(connected or 0, required, primary):
            found.append(Problem("replicas_unsafe", Severity.WARNING, *f"Redis {warning}".split(": ", 1)))
        self._read_s = time.monotonic()
        self._since_s = {problem: self._since_s.get(problem, self._read_s) for problem in found}

    def problems(self) -> list[Problem]:
        """Return the faults that have lasted for `SETTLE_S`."""
        return [problem for problem, since_s in self._since_s.items() if self._read_s - since_s >= SETTLE_S]

    async def _connected(self) -> int | None:
        """Return the number of the primary's replicas, if it tells."""
        if self._may_read_info:
            try:
                return int(info_of(await self._call("INFO", "replication"))["connected_slaves"])
            except (ResponseError, KeyError) as error:
                self._may_read_info = not isinstance(error, NoPermissionError)  # repeats would fill the ACL log
        return None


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


class GatewayRedundancy:
    """Remembers the gateways that have run together, because Redis soon forgets one that has gone."""

    def __init__(self) -> None:
        self._paired_since_s: float | None = None
        self._last_paired_s = 0.0
        self._expected: set[str] = set()

    def note(self, members: Sequence[Member]) -> None:
        """Take note of the gateways that compete for the lease now."""
        running = [member.place for member in members if not member.silent]
        if len(running) < 2:
            self._paired_since_s = None
            return
        self._last_paired_s = time.monotonic()
        self._paired_since_s = self._paired_since_s or self._last_paired_s
        if self._last_paired_s - self._paired_since_s >= PAIRED_S:
            self._expected = set(running)

    def problems(self, members: Sequence[Member]) -> Iterator[Problem]:
        """Yield a warning if only one of the gateways is left."""
        self.note(members)
        if self._expected and time.monotonic() - self._last_paired_s >= SETTLE_S:
            cause = f"No standby gateway is left; gateways ran on {' and '.join(sorted(self._expected))}"
            remedy = "start another gateway with --standby; if one gateway is enough, restart this one"
            yield Problem("standby_missing", Severity.WARNING, cause, remedy)
