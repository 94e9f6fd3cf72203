"""Signals of programs that run for long: SIGTERM and SIGINT stop them in order, SIGHUP reloads or does nothing."""

import asyncio
import logging
import signal
from collections.abc import Callable

from rmb_peer.runtime.hangups import Terminal, end_at_once
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.service_manager import STOPPING as STOPPING_STATE
from rmb_peer.runtime.service_manager import tell

STOPPING = (signal.SIGTERM, signal.SIGINT)


def stop_or_give_up(stop: asyncio.Event, started: asyncio.Event) -> Callable[[], None]:
    """For `watch_signals`: sets `stop`, and cancels the current task if `started` is not set yet.

    A start can take long, as when Redis loads its data, and no work in progress needs a graceful shutdown.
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
    reload: Callable[[], None] | None = None,
    *,
    hurry: Callable[[], None] | None = None,
    terminal: Terminal | None = None,
) -> None:
    """Have the signals of this process answered in its event loop.

    Args:
        log_name: whose log says what comes.
        stop: begins an orderly stop; called once.
        reload: called for each SIGHUP. Without it that does nothing, unless the program has a handler of its own.
        hurry: called for each further signal to stop. By default it ends the process: an embedded store is told by the
            kernel to stop, and clients keep what was not confirmed.
        terminal: what standard error is, by default.
    """
    loop, log = asyncio.get_running_loop(), get_logger(log_name)
    started_from = terminal or Terminal()
    asked = False

    def on_stop(number: signal.Signals) -> None:
        nonlocal asked
        if not asked:
            asked = True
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
            if not asked:
                on_stop(signal.SIGHUP)
        elif reload is not None:
            reload()
        else:
            event(log, logging.INFO, "nothing is read again on SIGHUP: restart to change settings")

    for number in STOPPING:
        loop.add_signal_handler(number, on_stop, number)
    if reload is not None or signal.getsignal(signal.SIGHUP) is signal.SIG_DFL:
        loop.add_signal_handler(signal.SIGHUP, on_hangup)
