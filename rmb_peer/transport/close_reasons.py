"""Reconnect delays for a relay's WebSocket close codes ("Close codes" in relay/connections/DESIGN.md). No I/O."""

import re
from collections.abc import Callable

from rmb_peer.protocol.backoff import Backoff

GOING_AWAY = 1001
"""Close code: the relay is shutting down (RFC 6455, 7.4.1). The reason may include a retry delay."""

TRY_AGAIN_LATER = 1013
"""Close code: the relay is at capacity (IANA close code registry). The reason may include a retry delay."""

SUPERSEDED = 4001
"""Close code of rmb-relay: another connection with the same identity has replaced this one."""

SUPERSEDED_RETRY_S = 60.0
SUPERSEDED_RETRY_S_MAX = 900.0
"""Range of the reconnect backoff after another gateway with the same identity has replaced this connection.

The delay is long so that the two do not evict each other constantly: after a few rounds they do so about four times an
hour. Jitter shortens each delay by up to half.
"""

HOLDER_RETRY_S = 1.0
"""Replaces `SUPERSEDED_RETRY_S` for the holder of a standby lease.

Its predecessor may complete one connection attempt when it wakes, but makes no further ones.
"""

SUPERSEDED_FORGOTTEN_S = 2 * SUPERSEDED_RETRY_S_MAX
"""Seconds of staying connected after which an evicted gateway resets its reconnect backoff.

A relay evicts a gateway when a second gateway connects with the same identity. If the second gateway were still
running, it would have reconnected within this time.
"""

ASKED_S_MAX = 60.0
"""Maximum retry delay that a relay can request in a close reason."""

_RETRY_AFTER = re.compile(r"retry after ([0-9]{1,4}(?:\.[0-9]{1,3})?) s")


def asked_pause_s(reason: str) -> float:
    """Parse the delay in a close reason such as "relay is shutting down; retry after 2 s". Return 0 if it has none."""
    found = _RETRY_AFTER.search(reason)
    return min(float(found[1]), ASKED_S_MAX) if found else 0.0


def is_twin_limit(code: int, reason: str) -> bool:
    """Return whether the twin has no session to spare. A takeover needs none: it replaces the active one."""
    return code == TRY_AGAIN_LATER and "sessions, the most that are allowed" in reason


class ReconnectPolicy:
    """A policy that chooses the reconnect delay after a relay closes the connection."""

    def __init__(self, random: Callable[[], float], holds_lease: bool = False) -> None:
        """Create the policy. `random` returns numbers in [0, 1), for jitter; see `HOLDER_RETRY_S` for `holds_lease`."""
        self._random = random
        self._superseded = Backoff(
            HOLDER_RETRY_S if holds_lease else SUPERSEDED_RETRY_S, SUPERSEDED_RETRY_S_MAX, random
        )

    def closed(self, code: int, reason: str, held_s: float) -> float:
        """Return the minimum delay in seconds before reconnecting after the relay closed the connection.

        The delay has jitter, so that gateways do not all reconnect at once.

        Args:
            code, reason: from the relay's Close frame.
            held_s: how long the connection was open.
        """
        if code == SUPERSEDED:
            if held_s > SUPERSEDED_FORGOTTEN_S:
                self._superseded.reset()
            return self._superseded.next_s()
        if code in (GOING_AWAY, TRY_AGAIN_LATER):
            return asked_pause_s(reason) * (0.5 + self._random() / 2)
        return 0.0
