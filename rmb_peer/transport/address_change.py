"""Notices within seconds that a connection has broken because this site's IP address changed.

The operating system reports the loss of this host's own address. A change of a NAT's address is not reported.
`stall.py` infers it when the old connection stays silent although a new one succeeds.
"""

import asyncio
import errno
import socket
from collections.abc import Callable
from typing import Any

from rmb_peer.runtime.concurrency.ticks import next_tick
from rmb_peer.runtime.network.aborting import abort
from rmb_peer.transport.stall import StallDetector, Verdict
from rmb_peer.transport.tcp import probe_after, tcp_state

LOOK_S = 0.25
"""Seconds between checks of whether a change of IP address has broken a connection. A check sends no packet."""

ABANDONED_LOOKS = 4
"""Checks for which a connection that its server has closed may end in order, which tells the server's reason."""

PROBE_AFTER_TRANSFER_S = 2
"""Seconds of silence before a TCP keepalive probe if a large transfer has just stopped.

The delay is short, because a broken connection may be the reason for the stop.
"""

TEST_S_MIN = 2.5
TEST_ROUND_TRIPS = 4
"""Timeout of the second connection that tests whether a silent server is reachable.

The timeout is `TEST_ROUND_TRIPS` round trips, but at least `TEST_S_MIN` seconds.
"""


class AddressChanged(ConnectionError):
    """A connection no longer works, although a new one to the same server would."""


async def watch_address(transport: asyncio.Transport, probe_s: int, clock: Callable[[], float]) -> None:
    """Watch a TCP connection until cancelled, and abort it if an address change has broken it.

    Args:
        transport: the connection.
        probe_s: seconds of silence after which a TCP keepalive probe is sent.
        clock: returns monotonic seconds.

    Raises:
        AddressChanged: the connection was aborted.
        ConnectionError: it was aborted because the server has closed it, and reads no more.
    """
    own = transport.get_extra_info("sockname")
    server = transport.get_extra_info("peername")
    detector = StallDetector()
    probing_s = probe_s
    probe_after(transport, probe_s)
    while True:
        await next_tick(LOOK_S)
        if own and server and has_moved(own, server):
            transport.abort()
            raise AddressChanged(f"this host no longer has the address {own[0]}")
        if (state := tcp_state(transport)) is None:
            continue
        if state.is_abandoned:  # asyncio reports the end only once its write buffer is empty
            await asyncio.sleep(ABANDONED_LOOKS * LOOK_S)
            abort(transport)
            raise ConnectionError("the server has closed the connection")
        now_s = clock()
        verdict = detector.look(now_s, state)
        if verdict is Verdict.BROKEN:
            transport.abort()
            raise AddressChanged("the connection is silent although new ones work; a NAT may have changed its address")
        if verdict is Verdict.TEST and await _responds(server, max(TEST_S_MIN, TEST_ROUND_TRIPS * state.round_trip_s)):
            detector.reached(now_s, clock())
        wanted_s = PROBE_AFTER_TRANSFER_S if detector.transfer_paused(now_s, state) else probe_s
        if wanted_s != probing_s:
            probe_after(transport, probing_s := wanted_s)


def has_moved(own: tuple[Any, ...], server: tuple[Any, ...]) -> bool:
    """Return whether this host's IP address has changed since a connection was opened from the socket address `own`.

    That requires that the old address is gone, and that a different local address has a route to `server`. Without such
    a route the result is false, because the old address may return. No packet is sent.
    """
    try:
        with socket.socket(_family(server), socket.SOCK_DGRAM) as route:
            route.connect(server)
            if route.getsockname()[0] == own[0]:
                return False
    except OSError:
        return False
    try:
        with socket.socket(_family(own), socket.SOCK_DGRAM) as old:
            old.bind((own[0], 0, *own[2:]))
    except OSError as error:
        return error.errno == errno.EADDRNOTAVAIL
    return False


async def _responds(server: tuple[Any, ...], timeout_s: float) -> bool:
    """Return whether the socket address `server` accepts a new TCP connection, which is closed at once."""
    try:
        with socket.socket(_family(server)) as test:
            test.setblocking(False)
            async with asyncio.timeout(timeout_s):
                await asyncio.get_running_loop().sock_connect(test, server)
    except OSError:
        return False
    return True


def _family(address: tuple[Any, ...]) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address[0] else socket.AF_INET
