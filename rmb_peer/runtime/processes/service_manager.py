"""Notifications to systemd (sd_notify): readiness, shutdown, status and watchdog keepalives.

Nothing is sent unless NOTIFY_SOCKET is set.
"""

import asyncio
import os
import socket
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress

READY = "READY=1"
STOPPING = "STOPPING=1"
ALIVE = "WATCHDOG=1"
"""State notifications defined by sd_notify(3)."""

WATCHDOG_SHARE = 3
"""Number of keepalive notifications sent to systemd within one period of its watchdog timeout (`WatchdogSec`)."""

START_S = 300
"""Seconds that systemd waits for the service to start. `extend_start` resets this timeout while Redis is loading.

At boot, all services of a slow machine share its processor. If they timed out, they would start again together.
"""

STOP_S = 60
"""Seconds that systemd waits for the service to stop. `extend_stop` resets this timeout while connections finish."""

REGISTRY_WAIT_S = 5.0
"""Maximum seconds that waiting for the twin registry at startup delays the "ready" notification to systemd.

If the registry rejects this program within that time, `systemctl start` fails.
"""

STATUS_POLL_S = 1.0


def tell(state: str) -> None:
    """Send the notification `state` to systemd. Do nothing if NOTIFY_SOCKET is not set; ignore socket errors."""
    path = os.environ.get("NOTIFY_SOCKET", "")
    if path[:1] not in ("/", "@"):
        return
    address = "\0" + path[1:] if path.startswith("@") else path  # abstract sockets begin with a zero byte
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as client:
        client.setblocking(False)
        client.sendto(state.encode(), address)


def extend_start() -> None:
    """Ask systemd to extend the service's startup timeout by `START_S` seconds from now.

    Call this repeatedly during a slow startup, such as while Redis loads its data.
    """
    tell(f"EXTEND_TIMEOUT_USEC={START_S * 1_000_000}")


def extend_stop() -> None:
    """Ask systemd to wait at least `STOP_S` seconds from now before it kills a service that is stopping."""
    tell(f"EXTEND_TIMEOUT_USEC={STOP_S * 1_000_000}")


@contextmanager
def waiting_for_registry() -> Iterator[None]:
    """Wrap the startup's wait for the twin registry; tell systemd that the service is ready if the wait takes long.

    Readiness is reported after `REGISTRY_WAIT_S`, so that a missing network does not delay the boot or cause restarts.
    """
    tell("STATUS=waiting for the registry of twins; the log says why")
    timer = asyncio.get_running_loop().call_later(REGISTRY_WAIT_S, tell, READY)
    try:
        yield
    finally:
        timer.cancel()


async def report_running(twin: int | None, has_relay: Callable[[], bool | None], role: str = "") -> None:
    """Tell systemd that the service is ready, then keep its line in `systemctl status` up to date.

    The line shows `twin` and the result of `has_relay`: whether a relay is connected, or None if none is configured.
    It starts with `role`, if there is one.
    """
    texts = {True: "connected to a relay", False: "no relay is connected", None: "direct links only"}
    reported = ""
    while "NOTIFY_SOCKET" in os.environ:
        status = (role and f"{role}, ") + ("" if twin is None else f"twin {twin}: ") + texts[has_relay()]
        if status != reported:
            tell(f"STATUS={status}")
            if not reported:
                tell(READY)
            reported = status
        await asyncio.sleep(STATUS_POLL_S)


def watchdog_s() -> float | None:
    """Return the interval between watchdog keepalives in seconds, or None if systemd's watchdog is off."""
    ours = os.environ.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
    allowed = os.environ.get("WATCHDOG_USEC", "")
    return int(allowed) / 1e6 / WATCHDOG_SHARE if ours and allowed.isdecimal() and int(allowed) else None


@asynccontextmanager
async def kept_alive() -> AsyncIterator[None]:
    """Send systemd watchdog keepalives from the event loop while the block runs."""
    keepalives = asyncio.create_task(send_keepalives())
    try:
        yield
    finally:
        keepalives.cancel()


async def send_keepalives() -> None:
    """Send systemd watchdog keepalives until cancelled. Return at once if the watchdog is off."""
    while (period_s := watchdog_s()) is not None:
        tell(ALIVE)
        await asyncio.sleep(period_s)


async def report_ready(listening: asyncio.Event) -> None:
    """Tell systemd that the service is ready, once the event is set."""
    await listening.wait()
    tell(READY)
