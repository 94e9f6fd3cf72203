"""The one way in which tests wait for a condition, and the one timeout of everything that must happen."""

import asyncio
import inspect
import os
from collections.abc import Callable
from functools import partial
from typing import Any

FACTOR = float(os.environ.get("RMB_TEST_PATIENCE", "1"))
"""Scales the time that tests allow: 3 on a slow machine, 0.1 to fail sooner."""

PATIENCE_S = 120.0 * FACTOR
"""Only a failing test waits this long."""

NEVER_S = 1800
"""For a timeout of the product that a test must not reach: a test that depends on it fails after `PATIENCE_S`."""

GROWING_S = (0.4, 4, 40)
"""For a timeout that must expire, but only after something else has happened: try the next one if it came too soon."""

_ANY_TRUE_VALUE = object()
_PAUSE_S_MIN, _PAUSE_S_MAX = 0.002, 0.02
_REST_S_MAX = 3.0
"""In a long wait, a costly condition rests for up to three times its own duration, and at most this long."""


async def until(
    condition: Callable[[], Any], timeout_s: float | None = PATIENCE_S, *, equals=_ANY_TRUE_VALUE, pause_s: float = 0
) -> Any:
    """Poll `condition`, which may be async, and return its first result that is true, or that equals `equals`."""
    __tracebackhide__ = True
    now_s = asyncio.get_running_loop().time
    began_s, last = now_s(), "it never returned"
    try:
        async with asyncio.timeout(timeout_s) as timeout:
            while True:
                asked_s = now_s()
                if inspect.isawaitable(value := condition()):
                    value = await value
                if value if equals is _ANY_TRUE_VALUE else value == equals:
                    return value
                last = f"its last result was {value!r}"
                waited_s = now_s() - began_s
                rest_s = min(3 * (now_s() - asked_s), (asked_s - began_s) / 4, _REST_S_MAX)
                await asyncio.sleep(max(rest_s, pause_s or min(_PAUSE_S_MIN + waited_s / 20, _PAUSE_S_MAX)))
    except TimeoutError:
        if not timeout.expired():
            raise
    wanted = "true" if equals is _ANY_TRUE_VALUE else repr(equals)
    raise TimeoutError(f"`{_source(condition)}` was not {wanted} within {timeout_s:g} s; {last}")


until_slowly = partial(until, pause_s=0.4)
"""For a condition that runs a command or lists a bucket: polled without a pause, it would occupy a whole core."""


def _source(condition: Callable[[], Any]) -> str:
    try:
        return " ".join(inspect.getsource(condition).split())
    except (OSError, TypeError):
        return repr(condition)
