"""What a test needs to run on the stepped clock."""

import asyncio
import inspect
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from tests.support.processes import ROOT
from tests.support.stepped.clock import Clock
from tests.support.waiting import FACTOR, until

REAL_S_MAX = 260 * max(FACTOR, 1)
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
    return pytest.mark.slow(test)


def _run(*arguments) -> None:
    with subprocess.Popen([sys.executable, "-m", __package__, *arguments], cwd=ROOT) as process:
        try:
            failure = process.wait(REAL_S_MAX) and "the story failed: see its output"
        except subprocess.TimeoutExpired:
            failure = f"the story did not end within {REAL_S_MAX:g} s"
            process.send_signal(signal.SIGINT)  # it prints where it waits
            with suppress(subprocess.TimeoutExpired):
                process.wait(_UNWINDING_S)
        finally:
            process.kill()
    if failure:
        pytest.fail(failure, pytrace=False)
