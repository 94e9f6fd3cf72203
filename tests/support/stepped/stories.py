"""What a test needs to run on the stepped clock."""

import asyncio
import inspect
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from tests.benchmarks.machine import cpu_s
from tests.support.processes import ROOT
from tests.support.stepped.clock import Clock
from tests.support.waiting import FACTOR, until

PROCESSOR_S_MAX = 260 * max(FACTOR, 1)
"""A story computes instead of waiting, so this ends an endless one, however busy the machine is."""

REAL_S_MAX = 4 * PROCESSOR_S_MAX
"""Ends a story that is blocked, and so uses no processor."""

_UNWINDING_S = 10

eventually = partial(until, timeout_s=300, pause_s=2)
"""`until` for simulated minutes."""


def clock() -> Clock:
    return asyncio.get_running_loop().clock


def story(function):
    """Run `async def test(network, ...)` in a process of its own. Further arguments are literals of `parametrize`."""
    module = ".".join(Path(inspect.getfile(function)).relative_to(ROOT).with_suffix("").parts)

    def test(tmp_path_factory, **parameters):
        if sys.platform != "linux" or shutil.which("cc") is None:
            pytest.skip("the stepped clock needs Linux and a C compiler")
        _run(tmp_path_factory.mktemp("story"), module, function.__name__, repr(parameters))

    network, *others = inspect.signature(function).parameters.values()
    test.__signature__ = inspect.Signature([network.replace(name="tmp_path_factory"), *others])
    test.__dict__.update(function.__dict__, story=function)
    return pytest.mark.slow(pytest.mark.timeout(REAL_S_MAX + 2 * _UNWINDING_S)(test))


def _exit_code(process: subprocess.Popen) -> int:
    """Wait for a story. Raises `TimeoutError` at one of its limits."""
    deadline_s = time.monotonic() + REAL_S_MAX
    while True:
        with suppress(subprocess.TimeoutExpired):
            return process.wait(min(1, REAL_S_MAX))
        if cpu_s(process.pid) > PROCESSOR_S_MAX:
            raise TimeoutError(f"{PROCESSOR_S_MAX:g} s of processor time")
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"{REAL_S_MAX:g} s")


def _run(*arguments) -> None:
    with subprocess.Popen([sys.executable, "-m", __package__, *arguments], cwd=ROOT) as process:
        try:
            failure = _exit_code(process) and "the story failed: see its output"
        except TimeoutError as limit:
            failure = f"the story did not end within {limit}"
            process.send_signal(signal.SIGINT)  # it prints where it waits
            with suppress(subprocess.TimeoutExpired):
                process.wait(_UNWINDING_S)
        finally:
            process.kill()
    if failure:
        pytest.fail(failure, pytrace=False)
