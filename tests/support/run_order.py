"""Which test files begin first, and how the workers of pytest-xdist share the work of importing them.

Figures are CPU seconds of one run on two cores.
"""

import importlib
import os
import re
from contextlib import suppress
from functools import cache
from pathlib import Path

import pytest

TESTS = Path(__file__).parents[1]

ORDINARY = "smoke or not (slow or release or long_simulation)"
"""The selection of the ordinary run, as in pyproject.toml."""

QUICK = (
    *("protocol", "schemas", "transport", "endpoint", "queues", "gateway", "durable"),
    *("relay/connections", "relay/delivery", "relay/mailboxes", "relay/routing"),
    *("test_readme.py", "test_version.py"),
)
"""What `pytest` runs if no path, name or mark is given. It takes only the `smoke` tests from other places."""

_WHOLLY_SLOW = re.compile(r"^pytestmark = [^#\n]*pytest\.mark\.(slow|release|long_simulation)\b", re.MULTILINE)

SLOW_FIRST = (
    "direct/test_on_loopback.py",
    "faults/shops/test_day.py",
    "faults/backlogs",
    "alarms",
    "manual",
    "workers",
    "clients",
    "frameworks",
    "integration/test_tutorial.py",
    "integration/combinations",
    "integration/test_end_to_end.py",
    "integration",
    "faults/lifecycle/test_campaign.py",
    "faults/lifecycle/test_recovery.py",
    "gateway/stories",
    "connections",
    "commands/test_every_command.py",
    "commands/test_operator.py",
    "commands/test_run.py",
    "commands/test_twin_chain.py",
    "testing",
    "runtime/test_service_manager.py",
    "faults",
    "benchmarks",
    "registry/tfchain",
    "relay/problems",
    "relay/test_process.py",
    "monitoring/status_page/test_in_browser.py",
    "http",
    "test_parsing_memory.py",
    "bridges",
    "px",
    "order",
    "remaphore",
    "commands",
    "simulation",
    "relay",
    "sdk",
    "contracts",
    "gateway",
    "test_offers.py",
)
"""Files and folders whose tests start real processes or compute long, roughly by what they cost. A worker takes a whole
file at a time (`--dist loadfile`), so what takes 20 s must not be what the last worker finds at the end."""


@cache
def rank(path: Path) -> int:
    """The place of a test file: the smaller, the earlier."""
    name = path.relative_to(TESTS).as_posix() if path.is_relative_to(TESTS) else path.name
    found = (place for place, prefix in enumerate(SLOW_FIRST) if name == prefix or name.startswith(f"{prefix}/"))
    return next(found, len(SLOW_FIRST))


def has_only_smoke(path: Path, config: pytest.Config) -> bool:
    """Whether this run takes only the `smoke` tests of a file."""
    has_paths = config.args_source is pytest.Config.ArgsSource.ARGS
    has_selection = has_paths or config.option.keyword or config.option.markexpr != ORDINARY
    return not has_selection and not _is_quick(path)


@cache
def _is_quick(path: Path) -> bool:
    return any(path.is_relative_to(TESTS / place) for place in QUICK)


def is_left_out(path: Path, config: pytest.Config) -> bool:
    """Whether the ordinary run would deselect every test of a file. No worker needs to import such a file."""
    if config.option.markexpr != ORDINARY or not path.match("test_*.py"):
        return False
    source = path.read_text(encoding="utf-8")
    return "mark.smoke" not in source and (has_only_smoke(path, config) or _WHOLLY_SLOW.search(source) is not None)


def read_a_share(files: list[Path]) -> None:
    """Import every n-th test file before the collection does, so that n workers rewrite each file's assertions once.

    Each worker collects all tests. Rewriting takes it 8 s when nothing is kept from an earlier run, and the workers
    would do that side by side, in the same order. What cannot be imported yet, because the markers of its folder are
    not known, is imported by the collection; its rewritten form is kept by then.
    """
    worker = os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")
    count = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    for path in files[int(worker) % count :: count]:
        module = ".".join(path.relative_to(TESTS.parent).with_suffix("").parts)
        with suppress(ImportError, SyntaxError, pytest.skip.Exception, pytest.fail.Exception):
            importlib.import_module(module)
