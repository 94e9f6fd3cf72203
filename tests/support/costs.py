"""A pytest plugin that names costly tests without the mark `slow`, so that the ordinary run does not grow unnoticed.

A test's processor time includes its fixtures, and the child processes that ended during it. The processes of a shared
fixture therefore count for the last test that uses it.
"""

import json
import os
from collections import Counter, defaultdict
from pathlib import Path

import pytest

PROCESSOR_S_MAX = 0.25
SHOWN_MAX = 15

_EXEMPT = ("slow", "release", "long_simulation", "smoke")
_last_s = 0.0


def processor_s():
    return sum(os.times()[:4])


def pytest_addoption(parser):
    parser.addoption("--costs", metavar="FILE", type=Path, help="write each test's costs as JSON, and print their sums")


def pytest_configure(config):
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(Summary(config.getoption("--costs")))


def pytest_runtest_logstart():
    global _last_s
    _last_s = processor_s()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    global _last_s
    report, now_s = (yield), processor_s()
    report.processor_s, _last_s = now_s - _last_s, now_s
    report.may_be_costly = any(mark.name in _EXEMPT for mark in item.iter_markers())
    return report


class Summary:
    def __init__(self, file):
        self.file = file
        self.costs = defaultdict(lambda: {"processor_s": 0.0, "duration_s": 0.0})
        self.unmarked = set()

    def pytest_runtest_logreport(self, report):
        cost = self.costs[report.nodeid]
        cost["processor_s"] += getattr(report, "processor_s", 0.0)  # the report on a crashed worker has none
        cost["duration_s"] += report.duration
        if not getattr(report, "may_be_costly", True):
            self.unmarked.add(report.nodeid)

    def pytest_terminal_summary(self, terminalreporter):
        if self.file is not None:
            self.file.write_text(json.dumps(self.costs, indent=1))
            self._print_directories(terminalreporter)
        costs = ((self.costs[name]["processor_s"], name) for name in self.unmarked)
        if costly := sorted((cost for cost in costs if cost[0] >= PROCESSOR_S_MAX), reverse=True):
            terminalreporter.section(
                f"{len(costly)} tests need {PROCESSOR_S_MAX} s of processor time, and are not `slow`"
            )
            for cost_s, name in costly[:SHOWN_MAX]:
                terminalreporter.write_line(f"{cost_s:5.2f} s  {name}")

    def _print_directories(self, terminal):
        totals = defaultdict(Counter)
        for name, cost in self.costs.items():
            directory = Path(*Path(name.partition("::")[0]).parent.parts[:2])
            totals[str(directory)].update(cost, tests=1)
            totals["total"].update(cost, tests=1)
        terminal.section("costs per directory")
        terminal.write_line("processor s  duration s   tests")
        for name, total in sorted(totals.items(), key=lambda item: -item[1]["processor_s"]):
            terminal.write_line(f"{total['processor_s']:11.0f} {total['duration_s']:11.0f} {total['tests']:7}  {name}")
