"""The Python SDK has the same behaviours as the other libraries, with only rmb-peer-client installed."""

import asyncio
import re
import shlex
import shutil
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import pytest_asyncio

from tests.clients.behaviours import BEHAVIOURS
from tests.clients.languages import Language
from tests.support.processes import ROOT
from tests.workers.checks import CHECKS, failure_of
from tests.workers.site import Site, relay

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), pytest.mark.asyncio(loop_scope="module")]

_OUR_PYTHON = shlex.quote(sys.executable)
_PYTHON = "venv/bin/python -I"  # ignores PYTHONPATH, which leads to the whole checkout
_PIP = f"env -u PYTHONPATH PIP_COMPILE=0 {_OUR_PYTHON} -m pip -q --disable-pip-version-check --python venv/bin/python"
_README = (ROOT / "clients/python/README.md").read_text(encoding="utf-8")
(_INSTALL,) = re.findall(r"(?m)^pip (install .*)", _README)
_SERVE, _CALL, _MANY, _TEST = re.findall(r"(?s)```python\n(.*?)```", _README)
_SOURCES = shlex.join(str(ROOT / name) for name in ("rmb_peer", "pyproject.toml", "setup.py", "README.md", "LICENSE"))
_NEEDS_FULL = "need the full package, rmb-peer"

LANGUAGE = Language(
    "python",
    probe="true",
    build=f'cp -r {_SOURCES} "$CHECKOUT" && {_OUR_PYTHON} -m venv --without-pip venv && {_PIP} {_INSTALL} --compile',
    driver=f"{_PYTHON} driver.py",
)


@pytest_asyncio.fixture(scope="module", loop_scope="module", autouse=True)
async def worker_failures(project, tmp_path_factory):
    """A task with the checks of tests/workers. They mostly wait, so they run beside the other tests."""

    async def examine(root, directory):
        async with relay(root), Site(root, "lisbon", f"{_PYTHON} worker.py", directory) as site:
            return {check.__name__: failure for check in CHECKS if (failure := await failure_of(check, site))}

    with TemporaryDirectory() as public:  # another user cannot enter pytest's directories
        shutil.copytree(project.directory, public, symlinks=True, dirs_exist_ok=True)
        await project.run(f"chmod -R a+rX {shlex.quote(public)}")
        yield (task := asyncio.create_task(examine(tmp_path_factory.mktemp("worker"), Path(public))))
        task.cancel()
        await asyncio.wait([task])


def installed_files(project):
    (package,) = project.directory.glob("venv/lib/*/site-packages/rmb_peer")
    return {path: path.read_bytes() for path in package.rglob("*.*") if path.suffix != ".pyc"}


async def test_the_installation_is_small(project):
    (packages,) = project.directory.glob("venv/lib/*/site-packages")
    assert len(list(packages.glob("*.dist-info"))) <= 10
    assert sum(path.stat().st_blocks * 512 for path in packages.rglob("*")) <= 35 * 2**20


@pytest.mark.parametrize("behaviour", BEHAVIOURS)
async def test_behaviour(bench, behaviour):
    await bench.check(behaviour)


@pytest.mark.parametrize(
    "arguments", ["-c 'from rmb_peer.sdk import DirectClient'", "-c 'import rmb_peer.px.node'", "-m rmb_peer"]
)
async def test_the_rest_says_what_it_needs(project, arguments):
    assert _NEEDS_FULL in await project.run(f"! {_PYTHON} {arguments}")


async def test_the_programs_of_the_readme_work(bench, project):
    (project.directory / "serve.py").write_text(_SERVE)
    (project.directory / "call.py").write_text(_CALL.replace("office", "lisbon"))
    worker = await bench.start(f"{_PYTHON} serve.py")
    caller = await bench.start(f"{_PYTHON} call.py")
    assert await caller.end() == 0 and caller.output == "3\n", str(caller)
    assert await worker.stop(), str(worker)


async def test_the_readme_sends_many_messages(bench, project):
    (project.directory / "many.py").write_text(_MANY.replace("office", "lisbon"))
    assert sorted(await bench.orders_of(f"{_PYTHON} many.py")) == list(range(200))


async def test_the_readmes_test_needs_no_network(project):
    await project.run(f"env -u PYTHONPATH venv/bin/python -W error -c {shlex.quote(_TEST)}")


async def test_an_applications_tests_run_with_one_package_and_with_both(project):
    """This changes the environment, so it comes after the other tests that use it."""
    run_tests = f"env -u PYTEST_ADDOPTS {_PYTHON} -m pytest -q -W error app_tests.py"
    await project.run(f"{_PIP} install pytest")
    output = await project.run(f"! {run_tests}")
    assert "1 passed, 1 error" in output and _NEEDS_FULL in output, output

    before = installed_files(project)
    await project.run(f'{_PIP} install --no-deps "$CHECKOUT"')
    assert before.items() < installed_files(project).items()  # so the order of installation cannot matter
    assert "rmb_service" in await project.run(f"{run_tests} --fixtures")
    await project.run(f"""{_PYTHON} -c 'from rmb_peer import sdk; assert "DirectClient" in sdk.__all__'""")


async def test_a_service_passes_the_worker_checks(worker_failures):
    assert await worker_failures == {}
