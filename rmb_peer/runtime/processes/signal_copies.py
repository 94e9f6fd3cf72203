"""One stop can arrive as two SIGTERMs: a supervisor signals the group, and a wrapper such as `uv run` forwards it."""

import math
import signal
import time
from collections.abc import Callable
from typing import ParamSpec

P = ParamSpec("P")

COPY_S_MAX = 0.5
"""Seconds after a SIGTERM in which another one counts as its copy. The value is an estimate."""


def without_copies(
    number: int, handler: Callable[P, object], clock: Callable[[], float] = time.monotonic
) -> Callable[P, None]:
    """Wrap the handler of the signal `number`, so that it is not called for a copy of a SIGTERM."""
    handled_s = -math.inf

    def on_signal(*arguments: P.args, **options: P.kwargs) -> None:
        nonlocal handled_s
        if number != signal.SIGTERM or clock() - handled_s > COPY_S_MAX:
            handled_s = clock()
            handler(*arguments, **options)

    return on_signal
