"""The fixtures for people who write services, as they use them: in a pytest of their own."""

import asyncio
import re
import sys
import tomllib
from pathlib import Path

import pytest

from tests.support.processes import ROOT, environment

TITLES = ("Write a service", "Test your service")
MORE = '''
import sys

import pytest

from rmb_peer.sdk import Client, NoAnswer, RelayError, RemoteError, Service
from rmb_peer.testing.services import ServiceFailed

PROGRAM = """
from rmb_peer.sdk import Service
service = Service()
service.add("late", lambda request: "program")
service.run()
"""


def test_errors_come_back(rmb_service):
    with pytest.raises(RemoteError, match="cannot divide by 0"):
        rmb_service(service).call("calc.divide", [1, 0])
    with pytest.raises(NoAnswer):
        rmb_service(service).call("late", timeout_s=3)  # a shorter lifetime can end before the request is sent


def test_a_program_answers_and_hears_nothing_of_earlier_tests(rmb_service):
    program = rmb_service([sys.executable, "-c", PROGRAM])
    assert program.call("late").json() == "program"


def test_a_stream(rmb_service):
    counter = Service()
    counter.add("count", lambda request: iter(range(request.json())))
    assert [part.json() for part in rmb_service(counter).stream("count", 3)] == [0, 1, 2]


def test_a_service_that_ended_says_so(rmb_service):
    ended = rmb_service([sys.executable, "-c", "raise SystemExit(3)"])
    with pytest.raises(ServiceFailed, match="exit code 3"):
        while True:
            try:
                ended.call("late", timeout_s=3)
            except (NoAnswer, RelayError):  # so short a lifetime can end at the relay
                pass


def test_async(rmb_network, rmb_service):
    import asyncio

    async def ask():
        async with Client(rmb_network.a.redis_url) as client:
            return await client.call(rmb_network.b.twin, "calc.add", [3, 4])

    rmb_service(service)
    assert asyncio.run(ask()).json() == 7
'''


@pytest.mark.release
async def test_the_example_of_the_manual_and_more(tmp_path: Path) -> None:
    """The two code blocks of the page, put into files, pass; errors, programs and async clients work, too."""
    page = (ROOT / "docs/guides/sdk.md").read_text(encoding="utf-8")
    service, test = (re.findall(r"```python\n(.*?)```", page.split(f"## {part}\n")[1], re.S)[0] for part in TITLES)
    (tmp_path / "calc.py").write_text(service)
    (tmp_path / "test_calc.py").write_text(test + MORE)
    inner = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "pytest", "-q", "--durations=5", "-W", "error", "-p", "rmb_peer.testing.plugin"),
        *("-p", "no:asyncio", "-p", "no:cacheprovider", f"--basetemp={tmp_path}/inner", "test_calc.py"),
        cwd=tmp_path,
        env=environment(PYTHONPATH=f"{ROOT}:{tmp_path}"),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    output, _ = await inner.communicate()
    assert inner.returncode == 0, output.decode()
    assert b"6 passed" in output


def test_pytest_finds_them() -> None:
    """The entry point has the name by which the test above loads it, so that it is loaded once."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    plugin = "rmb_peer.testing.plugin"
    assert project["project"]["entry-points"]["pytest11"] == {plugin: plugin}
