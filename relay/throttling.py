"""Measures and logs for how long a rate limit holds senders back."""

import logging
import math

from rmb_peer.runtime.logs import event, get_logger

GAP_S = 3.0
"""Seconds without throttling that end a period of it."""

NOTABLE_S = 1.0
"""Seconds after which a period is reported. A shorter one is an ordinary burst."""

LOG_EVERY_S = 60.0

_LOG = get_logger("relay.limits")


class Throttling:
    """The periods in which one limit was reached.

    Attributes:
        total_s: the length of all reported periods.
    """

    def __init__(self) -> None:
        self.total_s = 0.0
        self._since_s = self._counted_s = self._until_s = self._logged_s = -math.inf

    def note(self, now_s: float, pause_s: float, text: str, **fields: object) -> bool:
        """Record that the limit is reached, now and for `pause_s`; return whether the period is reported.

        If so, `text` is logged, once in `LOG_EVERY_S`. `now_s` is monotonic.
        """
        if now_s > self._until_s + GAP_S:
            self._since_s = self._counted_s = now_s
        self._until_s = max(self._until_s, now_s + pause_s)
        if self._until_s - self._since_s < NOTABLE_S:
            return False
        self.total_s += self._until_s - self._counted_s
        self._counted_s = self._until_s
        if now_s >= self._logged_s + LOG_EVERY_S:
            self._logged_s = now_s
            event(_LOG, logging.WARNING, text, **fields)
        return True
