"""`rmb-peer serve` has the same behaviours as the libraries' workers."""

import shlex
import sys

import pytest

from tests.clients import files, serving, stopping, values
from tests.clients.behaviours import BEHAVIOURS
from tests.clients.languages import Language
from tests.support.processes import ROOT

pytestmark = [pytest.mark.release, pytest.mark.timeout(900), pytest.mark.asyncio(loop_scope="module")]

LANGUAGE = Language(
    "serve",
    probe="test -d /proc/self/fd",
    build=shlex.join(("cp", str(ROOT / "tests/clients/drivers/python/driver.py"), "caller.py")),
    driver=f"PYTHON={shlex.quote(sys.executable)} bash driver.sh",
    ends_handlers=True,
    replaces_invalid_text=True,
)

_NOT_FOR_PROGRAMS = {
    serving.one_way_handler_can_return_anything_but_unfinished_work: "a program returns only bytes",
    values.values_have_the_same_bytes: "a program encodes its own output",
    serving.errors_of_a_handler_reach_the_caller: "a program's error code is its exit code, which is below 256",
    serving.passed_on_error_may_have_run: "a program's error code is its exit code, which is below 256",
}
_OF_WORKERS = [one for one in BEHAVIOURS if sys.modules[one.__module__] in (serving, stopping, values)]
_OF_WORKERS += [files.handler_gets_a_copy_of_the_file, files.handler_does_not_run_without_its_whole_file]


@pytest.mark.parametrize("behaviour", _OF_WORKERS)
async def test_behaviour(bench, behaviour):
    if behaviour in _NOT_FOR_PROGRAMS:
        pytest.skip(_NOT_FOR_PROGRAMS[behaviour])
    await bench.check(behaviour)
