"""Signal handling for servers: SIGTERM and SIGINT shut down gracefully; SIGHUP reloads or is ignored."""

import asyncio
import logging
import signal
from collections.abc import Callable

from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.processes.hangups import Terminal, end_at_once
from rmb_peer.runtime.processes.service_manager import STOPPING as STOPPING_STATE
from rmb_peer.runtime.processes.service_manager import tell
from rmb_peer.runtime.processes.signal_copies import without_copies

STOPPING = (signal.SIGTERM, signal.SIGINT)


def stop_or_give_up(stop: asyncio.Event, started: asyncio.Event) -> Callable[[], None]:
    """Return a callback for SIGTERM and SIGINT that stops the program by setting `stop`.

    If `started` is not set yet, the callback also aborts the startup. It does so by cancelling the task that called
    this function. A startup can be slow, as when Redis loads its data, and has no work yet that needs a graceful
    shutdown.
    """
    starting = asyncio.current_task()
    assert starting is not None

    def on_stop() -> None:
        stop.set()
        if not started.is_set():
            starting.cancel()

    return on_stop


def watch_signals(
    log_name: str,
    stop: Callable[[], None],
    reload: Callable[[], object] | None = None,
    *,
    hurry: Callable[[], None] | None = None,
    terminal: Terminal | None = None,
) -> None:
    """Install handlers for SIGTERM, SIGINT and SIGHUP in the running event loop.

    Args:
        log_name: the logger for received signals.
        stop: starts a graceful shutdown; called once.
        reload: called for each SIGHUP. If None, SIGHUP is ignored unless the program has its own handler.
        hurry: called for each further stop signal. By default the process exits at once: the kernel stops an embedded
            Redis, and clients keep their unacknowledged messages.
        terminal: the terminal whose closing stops the program; standard error by default.
    """
    loop = asyncio.get_running_loop()
    log = get_logger(log_name)
    started_from = terminal or Terminal()
    stopping = False

    def on_stop(number: signal.Signals) -> None:
        nonlocal stopping
        if not stopping:
            stopping = True
            event(log, logging.INFO, "stopping", signal=number.name)
            tell(STOPPING_STATE)
            stop()
            return
        event(log, logging.WARNING, "second signal, stopping at once", signal=number.name)
        if hurry is not None:
            hurry()
            return
        end_at_once(number)

    def on_hangup() -> None:
        if started_from.gone:
            if not stopping:
                on_stop(signal.SIGHUP)
        elif reload is not None:
            reload()
        else:
            event(log, logging.INFO, "SIGHUP is ignored: restart to change settings")

    for number in STOPPING:
        loop.add_signal_handler(number, without_copies(number, on_stop), number)
    if reload is not None or signal.getsignal(signal.SIGHUP) is signal.SIG_DFL:
        loop.add_signal_handler(signal.SIGHUP, on_hangup)
