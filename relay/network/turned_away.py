"""Counts and logs the machines that stay out of a network until an operator acts."""

import logging
import time

from relay.monitoring.metrics import Metrics
from rmb_peer.protocol.fingerprint import fingerprint
from rmb_peer.runtime.logs import event, get_logger

LINES_MAX = 100
PERIOD_S = 600
"""In each period, `LINES_MAX` keys are logged, once each: machines keep trying, and anyone can create keys."""

_LOG = get_logger("relay.network")


class TurnedAway:
    """The rejections for one reason, which is a label of `relay_refusals_total`."""

    def __init__(self, metrics: Metrics, reason: str, text: str) -> None:
        self._metrics = metrics
        self._reason = reason
        self._text = text
        self._logged: set[bytes] = set()
        self._until_s = 0.0

    def note(self, account: bytes, **fields: object) -> None:
        """Report the rejection of a request that this account has signed."""
        self._metrics.refusals[self._reason] += 1
        if (now_s := time.monotonic()) >= self._until_s:
            self._logged.clear()
            self._until_s = now_s + PERIOD_S
        if account not in self._logged and len(self._logged) < LINES_MAX:
            self._logged.add(account)
            event(_LOG, logging.WARNING, self._text, fingerprint=fingerprint(account), **fields)
