"""Checks all servers of a cluster, or the Sentinels and replicas of a single primary, and logs what lasts."""

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from relay.monitoring.problems import STORE_PROBLEMS, Notice, notice
from relay.store.client import STORE_ERRORS
from rmb_peer.runtime.concurrency.ticks import next_tick
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.problems import Problem, Severity
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.cluster_health import ClusterHealth
from rmb_peer.store.full import call_of
from rmb_peer.store.redundancy import RedisRedundancy
from rmb_peer.store.topology import Topology

CHECK_EVERY_S = 10.0

_LOG = get_logger("store")


class StoreChecks:
    """The lasting problems of the relay's Redis. Run one of the `watch_` methods as a task."""

    def __init__(self) -> None:
        self._problems: list[Problem] = []

    def notices(self) -> list[Notice]:
        """Return one notice for each code. Only the log names the servers, since metrics cannot."""
        by_severity = sorted(self._problems, key=lambda one: one.severity is not Severity.WARNING)
        worst = {one.code: one.severity for one in by_severity}
        return [notice(code, *STORE_PROBLEMS[code], severity=worst[code]) for code in STORE_PROBLEMS if code in worst]

    async def watch_cluster(self, topology: Topology, tell_evicting: Callable[[bool], None]) -> None:
        """Check a cluster until cancelled, and report each time whether a primary may evict mailboxes."""
        health = ClusterHealth(topology)
        while True:
            await self._check(health)
            tell_evicting(any(one.code == "store_may_evict" for one in self._problems))
            await next_tick(CHECK_EVERY_S)

    async def watch_primary(self, address: StoreAddress) -> None:
        """Check the Sentinels and replicas that `address` names, until cancelled."""
        client = StoreClient(replace(address, replicas=0))
        redundancy = RedisRedundancy(address, call_of(client))
        try:
            while True:
                await self._check(redundancy)
                await next_tick(CHECK_EVERY_S)
        finally:
            await client.close()

    async def _check(self, faults: ClusterHealth | RedisRedundancy) -> None:
        with suppress(*STORE_ERRORS):  # readiness reports an outage
            await faults.refresh()
        known, self._problems = self._problems, faults.problems()
        for one in self._problems:
            if one not in known:
                level = logging.WARNING if one.severity is Severity.WARNING else logging.ERROR
                event(_LOG, level, "Redis has a problem", code=one.code, cause=one.cause, advice=one.remedy)
