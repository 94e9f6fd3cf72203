"""A pytest plugin that writes down the failed tests which `.ci/run` may run again, alone.

A busy machine can fail a test that waits for real processes. It cannot fail a property test, and a campaign that
fails has found a rare order of events, which a second run would hide.
"""

from pathlib import Path

import pytest

RERUNS_MAX = 3


def pytest_addoption(parser):
    parser.addoption("--reruns", metavar="FILE", type=Path, help="write the failed tests, if all may be run again")


def pytest_configure(config):
    if not hasattr(config, "workerinput") and config.getoption("--reruns"):
        config.pluginmanager.register(Failures(config.getoption("--reruns")))


def is_property_test(item):
    return (
        item.get_closest_marker("hypothesis") is not None
        or "seed" in getattr(item, "fixturenames", ())
        or "simulation" in item.nodeid.partition("::")[0]
        or item.path.name == "test_campaign.py"
    )


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    report.may_rerun = not is_property_test(item)
    return report


class Failures:
    def __init__(self, file):
        self.file = file
        self.may_rerun = {}

    def pytest_runtest_logreport(self, report):
        if report.failed:
            self.may_rerun[report.nodeid] = getattr(report, "may_rerun", False)  # not after a crash of the worker

    pytest_collectreport = pytest_runtest_logreport

    def pytest_sessionfinish(self, exitstatus):
        is_complete = exitstatus == pytest.ExitCode.TESTS_FAILED
        is_allowed = is_complete and len(self.may_rerun) <= RERUNS_MAX and all(self.may_rerun.values())
        self.file.write_text("".join(f"{name}\n" for name in self.may_rerun if is_allowed))
