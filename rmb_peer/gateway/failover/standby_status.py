"""The status, metrics and readiness of a gateway with `--standby`, whose HTTP server outlives each term."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from rmb_peer.gateway.failover.standby import Standby
from rmb_peer.gateway.monitoring.status import GatewayComponents, Readiness, StatusCollector
from rmb_peer.monitoring import prometheus
from rmb_peer.queues.records.journal import Journal
from rmb_peer.runtime.problems import Problem, Severity
from rmb_peer.store.handover import differing_rules, member_problems
from rmb_peer.store.lease_members import members_text
from rmb_peer.store.shortages import shortage


class StandbyStatus:
    """The status of the current term plus the role; between terms, that of a waiting gateway."""

    def __init__(self, standby: Standby, journal: Journal) -> None:
        self._term: StatusCollector | None = None
        self._standby = standby
        self._waiting = StatusCollector(
            queues=None,
            journal=journal,
            why_refused=self._why_refused,
            trouble=lambda: standby.lease.trouble,
            depths=_no_depths,
            wall_clock=time.time,
            clock=time.monotonic,
            store_clock=None,
            rollbacks=lambda: 0,
            call=None,
            app_problems=None,
            doubtful_leases=dict,
            save_next=lambda: None,
        )
        self._waiting.state = "standby"
        self._waiting.problem_sources.append(self._waiting_problems)

    @property
    def state(self) -> str:
        """`StatusCollector.state`, or "standby"."""
        return self._collector.state

    @property
    def parts(self) -> GatewayComponents | None:
        """The components of the current term."""
        return self._collector.parts

    @contextmanager
    def showing(self, term: StatusCollector) -> Iterator[None]:
        """Show the status of `term` for the duration of the block."""
        self._term = term
        term.problem_sources.append(lambda: self._standby.redundancy.problems(self._standby.lease.members))
        try:
            yield
        finally:
            self._term = None

    def live(self) -> dict[str, Any]:
        """Return `StatusCollector.live`, with the role and a description of all gateways."""
        members = self._standby.lease.members
        problems = [text for text, _ in member_problems(members, "gateway")]
        return {**self._collector.live(), "role": self._role, "roles": members_text(members), "role_problems": problems}

    async def readiness(self) -> Readiness:
        """Return the readiness of the current term. A waiting gateway is ready if it can use Redis and a relay."""
        if self._term is not None:
            readiness = await self._term.readiness()
        elif self._standby.active:
            readiness = Readiness(False, {"reason": "taking over"})
        elif self._standby.obstacle is not None:
            readiness = Readiness(False, {"reason": self._standby.obstacle})
        elif (problem := await self._why_refused()) is not None:
            readiness = Readiness(False, {"reason": f"the standby cannot use Redis: {problem}"})
        elif (problem := self._standby.candidate.why_not_ready) is not None:
            readiness = Readiness(False, {"reason": problem})
        else:
            readiness = Readiness(True, {"waits_for": self._standby.waits_for or "its own startup"})
        return Readiness(readiness.ready, {"role": self._role, **readiness.facts})

    def metrics(self) -> bytes:
        """Return the gateway's metrics in the Prometheus text format."""
        standby = self._standby
        family = prometheus.family
        handovers = standby.candidate.handovers
        differ = differing_rules(standby.lease.members) is not None
        lines = [
            *family("rmb_gateway_active", "gauge", "1 while active, 0 as a standby.", [({}, standby.active)]),
            *family("rmb_gateway_standbys", "gauge", "Standbys that reach Redis.", [({}, standby.standbys)]),
            *family("rmb_gateway_takeovers_total", "counter", "Times it became active.", [({}, standby.takeovers)]),
            *family("rmb_gateway_leases_lost_total", "counter", "Times it lost its lease.", [({}, standby.losses)]),
            *family("rmb_gateway_handovers_total", "counter", "Handovers for lack of a relay.", [({}, handovers)]),
            *family("rmb_gateway_rules_differ", "gauge", "1 while the gateways' access rules differ.", [({}, differ)]),
        ]
        return self._collector.metrics(lines)

    @property
    def _collector(self) -> StatusCollector:
        return self._term or self._waiting

    @property
    def _role(self) -> str:
        return "active" if self._standby.active else "standby"

    def _waiting_problems(self) -> Iterator[Problem]:
        if (obstacle := self._standby.obstacle) is not None:
            cause = f"This standby cannot take over: {obstacle}"
            yield Problem("standby_blocked", Severity.ERROR, cause, "check its connections to Redis and the registry")

    async def _why_refused(self) -> str | None:
        lease = self._standby.lease
        return lease.trouble or (None if lease.members else shortage() or "it has not responded yet")


async def _no_depths() -> dict[str, int]:
    return {}
