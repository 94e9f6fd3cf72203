"""Notices reverse proxies that `--trusted-proxy` does not list, whose clients therefore share one address."""

import logging
import math
import time
from collections.abc import Callable
from enum import IntEnum

from relay.limits.client_address import IpAddress, read_address
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.lru import Lru

PROXIES_MAX = 1000
"""Maximum number of addresses that are remembered as proxies."""

REPORTED_S = 600.0
"""Seconds for which a proxy is reported after its last request or rejection; also the interval between log lines."""

_LOG = get_logger("relay")


class ProxyState(IntEnum):
    """The values of the gauge `relay_untrusted_proxy`."""

    NONE = 0
    SEEN = 1
    REJECTED = 2


class UntrustedProxies:
    """The untrusted addresses that have sent `X-Forwarded-For`.

    Any stranger can send that header. So a public address is reported only once it is rejected, and only as `SEEN`.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._proxies: Lru[IpAddress, bool] = Lru(PROXIES_MAX)
        self._reported_until: dict[ProxyState, float] = {}
        self._quiet_until: dict[ProxyState, float] = {}

    def __contains__(self, address: str) -> bool:
        ip = read_address(address)
        return ip is not None and self._proxies.get(ip) is not None

    def note_header(self, address: str) -> None:
        """Record that the header was ignored in a request from `address`."""
        if (ip := read_address(address)) is not None:
            self._proxies.put(ip, True)
            if not ip.is_global:
                self._report(ProxyState.SEEN, ip)

    def note_rejection(self, address: str) -> None:
        """Record that a client was rejected because of its address, which may be a proxy's."""
        if (ip := read_address(address)) is not None and self._proxies.get(ip):
            self._report(ProxyState.SEEN if ip.is_global else ProxyState.REJECTED, ip)

    def state(self) -> ProxyState:
        """Return the worst that has happened within `REPORTED_S`."""
        now = self._clock()
        return max((state for state, until in self._reported_until.items() if now < until), default=ProxyState.NONE)

    def _report(self, state: ProxyState, proxy: IpAddress) -> None:
        now = self._clock()
        self._reported_until[state] = now + REPORTED_S
        if now >= self._quiet_until.get(state, -math.inf):
            self._quiet_until[state] = now + REPORTED_S
            text = "ignoring X-Forwarded-For from an untrusted proxy: if it is yours, set --trusted-proxy"
            event(_LOG, logging.WARNING, text, proxy=str(proxy))
