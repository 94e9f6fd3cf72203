"""Settings of Hypothesis, and how many tests run side by side; support/README.md says how to replay a failure."""

import gc
import logging
import os
import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import nullcontext
from pathlib import Path

import pytest
import pytest_asyncio
from hypothesis import HealthCheck, settings

from rmb_peer.runtime.processes.server import collect_seldom
from tests.support.databases import databases_of
from tests.support.forks import Forks
from tests.support.lean_processes import keep_bytecode, spare_the_home, trust_nobody
from tests.support.run_order import ORDINARY, TESTS, has_only_smoke, is_left_out, rank, read_a_share
from tests.support.seeds import seeded
from tests.support.services import valkey

keep_bytecode()
trust_nobody()
spare_the_home()
_forks = Forks()  # after these, because it compares each program's variables with the present ones

# Here, because `read_a_share` imports them before any conftest.py of their folder is read.
pytest.register_assert_rewrite(
    *(f"tests.integration.combinations.{name}" for name in ("cells", "features", "machines")),
    *(f"tests.clients.{name}" for name in ("bench", "calling", "connecting", "serving")),
)

# No deadline and no complaint about slow data: a loaded machine must not turn a slow example into a failure. The blob
# that a failure prints replays exactly that example. Each test has a fixed seed, except in the profile `thorough`.
settings.register_profile(
    "thorough", max_examples=400, deadline=None, print_blob=True, suppress_health_check=[HealthCheck.too_slow]
)
settings.register_profile("rmb", settings.get_profile("thorough"), max_examples=40, derandomize=True)
settings.load_profile("rmb")


def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """`-n auto`: more workers than cores, because many tests wait for processes of their own, the slow ones most."""
    return (os.cpu_count() or 1) + (2 if config.option.markexpr == ORDINARY else 3)


@pytest.hookimpl(tryfirst=True)
def pytest_collection(session: pytest.Session) -> None:
    """A run of everything by several workers shares the work of reading the files."""
    gc.disable()  # what is collected stays
    everything = [Path(word).resolve() for word in session.config.args] == [TESTS]
    if everything and "PYTEST_XDIST_WORKER" in os.environ:
        read_a_share(sorted(path for path in TESTS.rglob("test_*.py") if not is_left_out(path, session.config)))


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """The ordinary run does not import files of which it takes no test."""
    return is_left_out(collection_path, config) or None


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--part", default="1/1", metavar="K/N", help="run every Nth test file, beginning with the Kth")


def pytest_itemcollected(item: pytest.Item) -> None:
    """Leave the rows of a table that `ci_rows` does not name to the run before a release."""
    rows = item.get_closest_marker("ci_rows")
    if rows is not None and item.callspec.id not in rows.args and not item.get_closest_marker("long_simulation"):
        item.add_marker("release")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Select this run's tests. The slowest files begin first; all else stays in its order."""
    items[:] = [item for item in items if not has_only_smoke(item.path, config) or item.get_closest_marker("smoke")]
    part, parts = map(int, config.getoption("--part").split("/"))
    files = set(sorted({item.path for item in items})[part - 1 :: parts])
    items[:] = sorted((item for item in items if item.path in files), key=lambda item: rank(item.path))


def pytest_collection_finish(session: pytest.Session) -> None:
    """Thousands of collected tests live to the end: the garbage collector need not look at them again and again."""
    gc.freeze()  # first, so that nothing is scanned even once
    collect_seldom()
    gc.enable()


@pytest.fixture(autouse=True, scope="module")
def _short_collections() -> Iterator[None]:
    """Exempt what outlives a file from garbage collection, whose pauses would otherwise grow to seconds."""
    yield
    gc.collect()
    collect_seldom()


def _restored_logging() -> Iterator[None]:
    """A command that runs within a test or a module's fixture sets up logging; what follows finds that as it was."""
    root, ours = logging.getLogger(), logging.getLogger("rmb")
    levels = root.level, ours.level
    yield
    for handler in root.handlers[:]:
        if type(handler) is logging.StreamHandler:  # those of pytest are subclasses
            root.removeHandler(handler)
    root.setLevel(levels[0])
    ours.setLevel(levels[1])


@pytest.fixture(autouse=True)
def _logging_of_a_test() -> Iterator[None]:
    yield from _restored_logging()


@pytest.fixture(scope="module", autouse=True)
def _logging_of_a_module() -> Iterator[None]:
    yield from _restored_logging()


@pytest_asyncio.fixture(scope="session", loop_scope="session")
async def store_of_worker(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[str]:
    """URL of a Valkey for all tests of this worker that need a store and neither stop nor configure it.

    One test after another empties it (`tests.support.services.emptied`).
    """
    async with valkey(tmp_path_factory.mktemp("store"), port=0) as (server, _):
        yield server.url


@pytest.fixture(autouse=True)
def _databases_of_nodes(request: pytest.FixtureRequest) -> Iterator[None]:
    """Give the gateways of `tests.support.gateways` their databases, in each module that imports them."""
    has_nodes = hasattr(request.module, "running_node") or hasattr(request.module, "two_nodes")
    with databases_of(request.getfixturevalue("store_of_worker")) if has_nodes else nullcontext():
        yield


@pytest.fixture(scope="session", autouse=True)
def _programs_hear_ctrl_c() -> None:
    """A shell starts `pytest &` with SIGINT and SIGQUIT ignored, and the programs of tests would inherit that."""
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    for number in (signal.SIGQUIT, signal.SIGHUP):  # nohup ignores SIGHUP
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, lambda *_: None)  # a handler is not inherited


def pytest_configure(config: pytest.Config) -> None:
    config.add_cleanup(_forks.close)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    """Fork the programs that a test or its fixtures start, and give it the same random values in each run."""
    with nullcontext() if item.get_closest_marker("real_start") else _forks.in_use(), seeded(item.nodeid):
        return (yield)
