"""Keeps the signals for a handler's forked children, such as those of `multiprocessing`, away from its service.

A child inherits the descriptor through which asyncio learns of signals, so its SIGTERM would stop the parent instead.
Ctrl-C reaches the children too. They ignore it, because the service lets their requests finish.
"""

import os
import signal
import threading

from rmb_peer.runtime.processes.signals import STOPPING

_service_handlers: list[object] = []


def can_ctrl_c_raise() -> bool:
    """Return whether Ctrl-C can raise `KeyboardInterrupt` in this process. If not, one comes from a handler's child."""
    return signal.getsignal(signal.SIGINT) not in _service_handlers


def reset_signals_in_children() -> None:
    """Make forked children end on SIGTERM and ignore SIGINT, as long as the present handlers are installed."""
    handler = signal.getsignal(signal.SIGTERM)
    _service_handlers.append(handler)
    forking = threading.local()

    def block() -> None:  # a signal can arrive before the child has run `reset`
        forking.blocked = set(STOPPING) - signal.pthread_sigmask(signal.SIG_BLOCK, STOPPING)

    def unblock() -> None:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, forking.blocked)

    def reset() -> None:
        if signal.getsignal(signal.SIGTERM) is handler:
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            signal.signal(signal.SIGINT, lambda *_: None)  # SIG_IGN would pass on to a program that the child runs
        unblock()

    os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=reset)
