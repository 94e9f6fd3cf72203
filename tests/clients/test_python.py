"""The Python SDK has the same behaviours as the libraries of clients/."""

import shlex
import sys

import pytest

from tests.clients.behaviours import BEHAVIOURS
from tests.clients.languages import Language

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), pytest.mark.asyncio(loop_scope="module")]

LANGUAGE = Language("python", probe="true", build="true", driver=f"{shlex.quote(sys.executable)} driver.py")


@pytest.mark.parametrize("behaviour", BEHAVIOURS)
async def test_behaviour(bench, behaviour):
    await bench.check(behaviour)
