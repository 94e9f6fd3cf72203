"""Retries of responses that a relay has rejected temporarily ("try again in 2 s").

`runtime/former_names.txt` redirects its import path here. Endpoints use `transport/deferred.py` instead.
"""

import asyncio
import time
from collections.abc import Callable
from dataclasses import replace

from rmb_peer.endpoint.in_flight_limit import InFlightLimit
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.large_envelope import destination_twin
from rmb_peer.protocol.link.outcomes import LinkOutcome
from rmb_peer.protocol.shares import ShareOf, share_of
from rmb_peer.transport.outgoing_envelope import OutgoingEnvelope

RETRIES_MAX = 10_000
"""Maximum number of responses that may be retried at a time.

A response is retried when a relay rejects it temporarily. Above the limit, it fails instead. Without a limit, callers
that never accept their responses could cause any number of retries.
"""

RETRIES_BYTES_MAX = 64 * 1024 * 1024
"""Maximum total size of the responses that are kept for resending after a relay has rejected them temporarily."""

PAUSE_S_FIRST = 0.5
PAUSE_S_MAX = 10.0
"""First and maximum backoff, in seconds, before a response that a relay rejected temporarily is resent.

It is added to the delay that the relay requests, to spread retries and spare an overloaded relay.
"""


class Retries:
    """The retry scheduler for responses that a relay has rejected temporarily.

    Attributes:
        count: the number of responses being retried.
    """

    def __init__(
        self, send: Callable[[OutgoingEnvelope], None], random: Callable[[], float], share: ShareOf = share_of
    ) -> None:
        """Create the scheduler that resends responses which a relay has rejected temporarily.

        Args:
            send: sends one envelope.
            random: returns numbers in [0, 1), for jitter.
            share: returns the key of a twin in quotas.
        """
        self.count = 0
        self._send = send
        self._random = random
        self._left = InFlightLimit(RETRIES_MAX, RETRIES_BYTES_MAX, share)

    def take(self, answer: OutgoingEnvelope, why: LinkOutcome) -> bool:
        """Schedule retries of a response that a relay rejected, and return whether they were scheduled.

        Retries continue until the response is delivered, expires or is rejected permanently. Return false if the
        rejection `why` is permanent, the response would expire before the retry, or too many responses are being
        retried.
        """
        if not _has_time(answer, why) or not self._left.enter(len(answer.data), sender=_caller(answer)):
            return False
        self.count += 1
        self._schedule(answer, why, Backoff(PAUSE_S_FIRST, PAUSE_S_MAX, self._random))
        return True

    def _schedule(self, answer: OutgoingEnvelope, why: LinkOutcome, backoff: Backoff) -> None:
        delay_s = why.retry_after_ms / 1000 + backoff.next_s()
        asyncio.get_running_loop().call_later(delay_s, self._resend, answer, backoff)

    def _resend(self, answer: OutgoingEnvelope, backoff: Backoff) -> None:
        def ended(notify: Callable[[], None]) -> None:
            self.count -= 1
            self._left.leave(len(answer.data), sender=_caller(answer))
            notify()

        def refused(why: LinkOutcome) -> None:
            if _has_time(answer, why):
                self._schedule(answer, why, backoff)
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


def _caller(answer: OutgoingEnvelope) -> int:
    return destination_twin(answer.data) or 0


def _has_time(answer: OutgoingEnvelope, why: LinkOutcome) -> bool:
    """Return whether there is time to retry a response that a relay rejected.

    The rejection (`why`) must name a retry delay, and that delay must end before the response expires.
    """
    return why.retry_after_ms > 0 and time.time() + why.retry_after_ms / 1000 < answer.expires_at_s
