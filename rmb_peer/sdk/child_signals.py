"""Keeps the signals for a handler's forked children, such as those of `multiprocessing`, away from its service.

A child inherits the descriptor through which asyncio learns of signals, so its SIGTERM would stop the parent instead.
"""

import os
import signal
import threading

from rmb_peer.runtime.signals import STOPPING


def reset_signals_in_children() -> None:
    """Give forked children Python's default stop signals, as long as the present handlers are installed."""
    handler = signal.getsignal(signal.SIGTERM)
    forking = threading.local()

    def block() -> None:  # a signal can arrive before the child has run `reset`
        forking.blocked = set(STOPPING) - signal.pthread_sigmask(signal.SIG_BLOCK, STOPPING)

    def unblock() -> None:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, forking.blocked)

    def reset() -> None:
        if signal.getsignal(signal.SIGTERM) is handler:
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            signal.signal(signal.SIGINT, signal.default_int_handler)
        unblock()

    os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=reset)
