"""Sends answers again that a relay has refused for the moment, such as "try again in 2 s".

A refused request is told to its sender, who decides. A service has finished with its answer, and its asker waits.
"""

import asyncio
import time
from collections.abc import Callable
from dataclasses import replace

from rmb_peer.endpoint.in_flight_limit import Allowance
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.link.outcomes import LinkOutcome
from rmb_peer.transport.outgoing_envelope import OutgoingEnvelope

RETRIES_MAX = 10_000
"""Answers that a relay has refused for the moment. Further ones fail: it may be the askers that take nothing."""

RETRIES_BYTES_MAX = 64 * 1024 * 1024
"""Their bytes."""

PAUSE_S_FIRST, PAUSE_S_MAX = 0.5, 10.0
"""Pauses beyond what the relay asks for: so answers come back one after another, and seldom to a relay in trouble."""


class Retries:
    """Answers that go out again.

    Attributes:
        count: how many there are, until they end.
    """

    def __init__(self, send: Callable[[OutgoingEnvelope], None], random: Callable[[], float]) -> None:
        """Begin with none.

        Args:
            send: sends one.
            random: numbers in [0, 1).
        """
        self.count = 0
        self._send = send
        self._random = random
        self._left = Allowance(RETRIES_MAX, RETRIES_BYTES_MAX)

    def take(self, answer: OutgoingEnvelope, why: LinkOutcome) -> bool:
        """Send a refused answer again, until one of its callbacks is called; `False` if that is pointless now."""
        if not _has_time(answer, why) or not self._left.enter(len(answer.data)):
            return False
        self.count += 1
        self._later(answer, why, Backoff(PAUSE_S_FIRST, PAUSE_S_MAX, self._random))
        return True

    def _later(self, answer: OutgoingEnvelope, why: LinkOutcome, pauses: Backoff) -> None:
        pause_s = why.retry_after_ms / 1000 + pauses.next_s()
        asyncio.get_running_loop().call_later(pause_s, self._again, answer, pauses)

    def _again(self, answer: OutgoingEnvelope, pauses: Backoff) -> None:
        def ended(tell: Callable[[], None]) -> None:
            self.count -= 1
            self._left.leave(len(answer.data))
            tell()

        def refused(why: LinkOutcome) -> None:
            if _has_time(answer, why):
                self._later(answer, why, pauses)
            else:
                ended(lambda: answer.refused(why))

        self._send(
            replace(
                answer,
                arrived=lambda reached: ended(lambda: answer.arrived(reached)),
                refused=refused,
                expired=lambda tried: ended(lambda: answer.expired(tried)),
                tried=False,
                places=0,
                ended=False,
            )
        )


def _has_time(answer: OutgoingEnvelope, why: LinkOutcome) -> bool:
    """Whether it is still valid when the relay wants to see it again."""
    return why.retry_after_ms > 0 and time.time() + why.retry_after_ms / 1000 < answer.expires_at_s
