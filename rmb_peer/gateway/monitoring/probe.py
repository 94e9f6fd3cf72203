"""An end-to-end health check: a signed request to the gateway's own twin through the relay."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.protocol.errors import NoAnswer, RmbError
from rmb_peer.protocol.forgery import safe_uid
from rmb_peer.protocol.names import FAIL_FAST

PROBE_S_MAX = 5.0
"""Seconds that the gateway waits for the response to the health-check request that it sends to itself.

This is also the request's lifetime. The value is an estimate.
"""

PROBE_EVERY_S = 5.0
"""Seconds for which the result of the gateway's health-check request to itself is cached, so that frequent checks add
no load.

It is half of a container orchestrator's usual polling interval.
"""

PROBE_UID_PREFIX = "rmb-probe-"


class ProbeFailed(Exception):
    """The health-check request that the gateway sent to itself got no successful response; the message gives the
    reason.
    """


@dataclass(frozen=True, slots=True)
class ProbeResult:
    """The result of a probe: a health-check request that the gateway sends to itself through the relay.

    Attributes:
        at_s: completion time in monotonic seconds.
        took_s: round-trip time; `None` if the probe failed.
        problem: the reason for the failure, or `None`.
    """

    at_s: float
    took_s: float | None
    problem: str | None


class Prober:
    """A health checker that sends requests to its own twin through the relay and caches the result."""

    def __init__(self, endpoint: Endpoint, clock: Callable[[], float], random_bytes: Callable[[int], bytes]) -> None:
        """Create the health check that sends a request to the gateway's own twin through the relay.

        Args:
            endpoint: sends the request and responds to it.
            clock: monotonic seconds.
            random_bytes: generates unpredictable correlation ids (uids).
        """
        self._endpoint = endpoint
        self._clock = clock
        self._random_bytes = random_bytes
        self._one_at_a_time = asyncio.Lock()
        self.last: ProbeResult | None = None

    async def probed(self) -> ProbeResult:
        """Return the result of the health check, a request to the gateway's own twin through the relay.

        A cached result is used if it is less than `PROBE_EVERY_S` seconds old.
        """
        async with self._one_at_a_time:
            if self.last is None or self._clock() - self.last.at_s >= PROBE_EVERY_S:
                began_s = self._clock()
                took_s = problem = None
                try:
                    await self._probe()
                    took_s = self._clock() - began_s
                except ProbeFailed as error:
                    problem = str(error)
                self.last = ProbeResult(self._clock(), took_s, problem)
            elif self.last.took_s is not None and not self._connected():
                return ProbeResult(self._clock(), None, "no relay is connected")
            return self.last

    def _connected(self) -> bool:
        return self._endpoint.pool.anyone_connected.is_set()

    async def _probe(self) -> None:
        if not self._connected():
            raise ProbeFailed("no relay is connected")
        uid = safe_uid(PROBE_UID_PREFIX, self._random_bytes(16))
        ourselves = self._endpoint.who.twin_id
        try:
            await self._endpoint.ask(ourselves, "rmb.version", timeout_s=PROBE_S_MAX, tags=FAIL_FAST, uid=uid)
        except NoAnswer:
            raise ProbeFailed(f"a request to ourselves did not come back within {PROBE_S_MAX:g} s") from None
        except ErrorAnswer as error:
            raise ProbeFailed(f"error {error.code}: {error.text}") from None
        except RmbError as error:
            raise ProbeFailed(str(error)) from None
