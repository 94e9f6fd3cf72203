"""Weaken each condition of the modules that authorize or verify, and list what their own tests do not notice.

    python -m tests.authorization_weakening [WORD ...]

Words select among the modules of `authorization_coverage.py`. This needs Linux, and is not part of CI.
Slow tests can take seconds per weakening; `PYTEST_ADDOPTS="-k 'not slow'"` leaves them out.

A weakening drops an operand of `and` or `or`, fixes the outcome of an `if` or a returned comparison, drops the filter
of a comprehension, or skips a statement that calls a check. No file is changed: each module is imported once, with a
switch at each such place. A first run notes the tests in which each switch would change a value. Then one fork per
weakening runs only those tests, the fastest first, until one fails.
Neither code that runs during an import nor a program that a test starts is weakened.

It runs in a network namespace with only loopback, because a weakened guard may connect to what it should reject.

Read each weakening that `survived` or was `unreached`, and add a test if it grants something. Many only change a text,
reject more, or are repeated by a later check. One that `timed out` made a test wait, unless the machine was busy.
"""

import ast
import json
import os
import re
import signal
import sys
import time
from collections import Counter
from contextlib import suppress
from importlib.machinery import SourceFileLoader
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple
from unittest.mock import patch

import pytest

from tests.authorization_coverage import ROOT, chosen_modules, own_tests
from tests.support import own_network

CHECK = re.compile(r"verif|check|require|ensure|prove|authori[sz]e|authenticate|validate|admit|refuse|reject")
PASSED = 0
FAILED = 1
FIRST_RUN_S_MAX = 60
OPTIONS = (
    *("-qq", "-n0", "--timeout=0", "-m", "not long_simulation"),
    "--assert=plain",  # otherwise pytest loads `rmb_peer` itself, without the switches
    "--deselect=tests/apps/test_entrance.py::test_only_the_group_may_use_a_socket",  # the namespace has only one user
)


class Weakening(NamedTuple):
    module: str
    line: int
    text: str
    forced: bool


class Switches:
    """Decides the value of each condition. `reached` has the numbers of those that would have changed one."""

    def __init__(self):
        self.weakenings = []
        self.reached = set()
        self.active = None

    def __call__(self, number, value):
        forced = self.weakenings[number].forced
        if bool(value) == forced:
            return value
        self.reached.add(number)
        return forced if number == self.active else value


class AddSwitches(ast.NodeTransformer):
    """Rewrites a module so that its conditions pass through `__switch__`."""

    def __init__(self, module, weakenings):
        self._module = module
        self._weakenings = weakenings
        self._texts = {}

    def compiled(self):
        path = ROOT / self._module
        tree = ast.parse(path.read_text())
        self._texts = {node: ast.unparse(node) for node in ast.walk(tree) if isinstance(node, ast.expr)}
        tree.body = [self.visit(node) if hasattr(node, "name") else node for node in tree.body]  # only definitions
        return compile(ast.fix_missing_locations(tree), path, "exec")

    def _switch(self, value, line, text, forced):
        self._weakenings.append(Weakening(self._module, line, text, forced))
        return ast.Call(ast.Name("__switch__", ast.Load()), [ast.Constant(len(self._weakenings) - 1), value], [])

    def _forced(self, node, *outcomes):
        switched = node
        for forced in outcomes:
            switched = self._switch(switched, node.lineno, f"{self._texts[node]} -> {forced}", forced)
        return switched

    def visit_BoolOp(self, node):
        self.generic_visit(node)
        node.values = [self._forced(operand, isinstance(node.op, ast.And)) for operand in node.values]
        return node

    def visit_If(self, node):
        self.generic_visit(node)
        outcomes = [False] if isinstance(node.body[-1], ast.Raise) else [False, True]
        node.test = self._forced(node.test, *outcomes)
        return node

    def visit_IfExp(self, node):
        self.generic_visit(node)
        node.test = self._forced(node.test, False, True)
        return node

    def visit_comprehension(self, node):
        self.generic_visit(node)
        node.ifs = [self._forced(condition, True) for condition in node.ifs]
        return node

    def visit_Return(self, node):
        self.generic_visit(node)
        if isinstance(node.value, ast.Compare):
            node.value = self._forced(node.value, False, True)
        return node

    def visit_Raise(self, node):
        return node  # its conditions only choose a text

    def visit_Expr(self, node):
        self.generic_visit(node)
        call = node.value.value if isinstance(node.value, ast.Await) else node.value
        if isinstance(call, ast.Call) and CHECK.search(self._texts[call.func].rpartition(".")[2]):
            return ast.If(self._switch(ast.Constant(True), node.lineno, f"skip {self._texts[call]}", False), [node], [])
        return node


class Trials:
    """A pytest plugin that runs the collected tests in forks."""

    def __init__(self, switches, directory):
        self._switches = switches
        self._notes = Path(directory, "notes.json")

    def pytest_sessionstart(self):
        from hypothesis import Phase, settings  # pytest must import its plugins first

        settings.register_profile("same", settings(), derandomize=True, phases=[Phase.explicit, Phase.generate])
        settings.load_profile("same")

    def pytest_runtest_makereport(self, item, call):
        if call.excinfo and not call.excinfo.errisinstance(pytest.skip.Exception):
            if self._switches.active is None:
                print(f"{item.nodeid}: {call.excinfo.exconly()}", flush=True)
            os._exit(FAILED)  # a report would cost more than the test

    @pytest.hookimpl(tryfirst=True)
    def pytest_report_teststatus(self):
        return "", "", ""  # no dots

    def pytest_runtestloop(self, session):
        if session.testsfailed:
            raise session.Failed("the tests could not be collected")
        for module in dict.fromkeys(weakening.module for weakening in self._switches.weakenings):
            paths = own_tests(module)
            items = [item for item in session.items if item.path in paths]
            if items and self._in_fork([(item, FIRST_RUN_S_MAX) for item in items], None) == PASSED:
                self._weaken(module, items)
            else:
                print(f"{module} was not weakened: its tests fail, or none was selected", flush=True)
                session.testsfailed += 1
        return True

    def _weaken(self, module, items):
        notes = sorted(zip(json.loads(self._notes.read_text()), items, strict=True), key=lambda pair: pair[0])
        counts = Counter()
        for number, weakening in enumerate(self._switches.weakenings):
            if weakening.module != module:
                continue
            tests = [(item, 1 + 3 * seconds) for (seconds, reached), item in notes if number in reached]
            verdict = "unreached"
            if tests:
                verdict = {PASSED: "survived", FAILED: "killed"}.get(self._in_fork(tests, number), "timed out")
            counts[verdict] += 1
            if verdict != "killed":
                print(f"  {Path(module).name}:{weakening.line} {verdict}: {weakening.text}", flush=True)
        print(f"{module}: {counts.total()} tried", *(f"{n} {name}" for name, n in counts.items()), sep=", ", flush=True)

    def _in_fork(self, tests, number):
        sys.stdout.flush()
        if (pid := os.fork()) == 0:
            try:
                os.setpgid(0, 0)
                self._switches.active = number
                self._run(tests)
                os._exit(PASSED)
            finally:
                os._exit(FAILED)
        try:
            return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        finally:
            with suppress(ProcessLookupError):
                os.killpg(pid, signal.SIGKILL)

    def _run(self, tests):
        notes = []
        following = [item for item, _ in tests[1:]]
        for (item, limit_s), next_item in zip(tests, [*following, None], strict=True):
            self._switches.reached.clear()
            started_s = time.monotonic()
            signal.setitimer(signal.ITIMER_REAL, limit_s)  # its signal ends the fork
            item.ihook.pytest_runtest_protocol(item=item, nextitem=next_item)
            notes.append((time.monotonic() - started_s, list(self._switches.reached)))
        self._notes.write_text(json.dumps(notes))


def main() -> int:
    modules = chosen_modules(__doc__)
    if not own_network.is_alone():
        if not own_network.is_possible():
            sys.exit("this needs `unshare` and the permission to create a network namespace")
        words = own_network.command(sys.executable, "-m", __spec__.name, *sys.argv[1:])
        os.execvp(words[0], words)
    switches = Switches()
    codes = {str(ROOT / module): AddSwitches(module, switches.weakenings).compiled() for module in modules}
    get_code = SourceFileLoader.get_code
    paths = sorted({str(path) for module in modules for path in own_tests(module)})
    with (
        TemporaryDirectory() as directory,
        patch("tempfile.tempdir", directory),
        patch("builtins.__switch__", switches, create=True),
        patch.object(SourceFileLoader, "get_code", lambda self, name: codes.get(self.path) or get_code(self, name)),
    ):
        return pytest.main([*OPTIONS, f"--basetemp={directory}/t", *paths], [Trials(switches, directory)])


if __name__ == "__main__":
    sys.exit(main())
