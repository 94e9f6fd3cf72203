"""Handling of SIGHUP, which means either "the terminal was closed" or "reload the configuration"."""

import os
import signal
import threading
from types import FrameType

_STDERR = 2


class Terminal:
    """A detector for the closing of the terminal from which the program was started.

    Closing the terminal sends SIGHUP. A foreground program must then exit instead of reloading.
    """

    def __init__(self, fd: int = _STDERR) -> None:
        self._fd = fd
        self._was = os.isatty(fd)

    @property
    def gone(self) -> bool:
        """Whether the program was started on a terminal that has since been closed."""
        return self._was and not os.isatty(self._fd)


def outlive_hangups() -> None:
    """Install a SIGHUP handler that ends the program only if its terminal has been closed.

    Any other SIGHUP is ignored. For use outside an event loop. Does nothing outside the main thread, or if a handler is
    already installed.
    """
    started_from = Terminal()

    def on_hangup(number: int, _frame: FrameType | None) -> None:
        if started_from.gone:
            end_at_once(number)

    if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGHUP) is signal.SIG_DFL:
        signal.signal(signal.SIGHUP, on_hangup)


def end_at_once(number: int) -> None:
    """Terminate this process with the default action of signal `number`."""
    signal.signal(number, signal.SIG_DFL)
    os.kill(os.getpid(), number)
