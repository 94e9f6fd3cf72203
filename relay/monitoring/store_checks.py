"""Checks all servers of a cluster, or a single primary with its Sentinels and replicas, and logs what lasts."""

import logging
from collections.abc import Callable, Sequence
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
from rmb_peer.store.facts import NOTHING_STATED, StatedMemory
from rmb_peer.store.full import call_of
from rmb_peer.store.redundancy import RedisRedundancy
from rmb_peer.store.server_health import ServerHealth
from rmb_peer.store.topology import Topology

CHECK_EVERY_S = 10.0

_Check = ClusterHealth | RedisRedundancy | ServerHealth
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

    async def watch_cluster(
        self, topology: Topology, tell_evicting: Callable[[bool], None], stated: StatedMemory = NOTHING_STATED
    ) -> None:
        """Check a cluster until cancelled, and report each time whether a primary may evict mailboxes."""
        await self._watch([ClusterHealth(topology, stated)], tell_evicting)

    async def watch_primary(
        self,
        address: StoreAddress,
        tell_evicting: Callable[[bool], object] = bool,
        stated: StatedMemory = NOTHING_STATED,
    ) -> None:
        """Like `watch_cluster`, for a single server and the Sentinels and replicas that `address` names."""
        client = StoreClient(replace(address, replicas=0))
        call = call_of(client)
        try:
            await self._watch([RedisRedundancy(address, call), ServerHealth(call, stated)], tell_evicting)
        finally:
            await client.close()

    async def _watch(self, checks: Sequence[_Check], tell_evicting: Callable[[bool], object]) -> None:
        while True:
            for check in checks:
                with suppress(*STORE_ERRORS):  # readiness reports an outage
                    await check.refresh()
            self._note([problem for check in checks for problem in check.problems()])
            tell_evicting(any(one.code == "store_may_evict" for one in self._problems))
            await next_tick(CHECK_EVERY_S)

    def _note(self, problems: list[Problem]) -> None:
        known, self._problems = self._problems, problems
        for one in self._problems:
            if one not in known:
                level = logging.WARNING if one.severity is Severity.WARNING else logging.ERROR
                event(_LOG, level, "Redis has a problem", code=one.code, cause=one.cause, advice=one.remedy)
