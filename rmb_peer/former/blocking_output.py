"""Printing from the event loop's thread. While a full pipe blocks that, the loop cannot act on a stop signal."""

import signal
import threading
from collections.abc import Callable
from types import FrameType

_STOPPING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class _Signalled(BaseException):
    pass


def print_unless_signalled(show: Callable[[], None]) -> bool:
    """Call `show`, and return false if a stop signal has cut it short. The signal still has its usual effect."""
    handled = _STOPPING if threading.current_thread() is threading.main_thread() else ()
    handlers = {int(number): handler for number in handled if callable(handler := signal.getsignal(number))}

    def interrupt(number: int, frame: FrameType | None) -> None:
        handlers[number](number, frame)
        raise _Signalled

    try:
        try:
            for number in handlers:
                signal.signal(number, interrupt)
            show()
        finally:
            for number, handler in handlers.items():
                signal.signal(number, handler)
    except _Signalled:
        return False
    return True
