"""Lets `subprocess` and `asyncio` start our programs from a fork server, on Linux.

Such a program is a real child of the caller: pipes, signals and exit codes work as usual. But it has more modules
loaded, and `/proc` shows the server's command line and environment. Mark a test `real_start` if that matters.
"""

import ctypes
import inspect
import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import threading
from contextlib import ExitStack, contextmanager
from pathlib import Path
from unittest.mock import patch

import pytest

from tests.support import fork_server
from tests.support.processes import ROOT

PROGRAMS = {
    "rmb_peer",
    "relay",
    "rmb_peer.px",
    "rmb_peer.remaphore",
    "tests.support.rmb1_gateway",
    "tests.support.stepped",
}

only_linux = pytest.mark.skipif(sys.platform != "linux", reason="the fork server needs Linux")

_READ_AT_STARTUP = ("PYTHON", "SSL_", "LD_", "LC_", "LANG", "TZ", "MALLOC_", "COVERAGE_")
"""Prefixes of the variables that a forked program would read too late."""

_UNSUPPORTED = ("executable", "preexec_fn", "pass_fds", "shell", "uid", "gid", "gids")
_PR_SET_CHILD_SUBREAPER = 36
_execute_child = subprocess.Popen._execute_child
_adopting = threading.RLock()


def _startup_variables(env):
    variables = {name: value for name, value in env.items() if name.startswith(_READ_AT_STARTUP)}
    return {"PYTHONPATH": str(ROOT)} | variables


def _umask():
    return int(re.search(r"Umask:\s+(\d+)", Path("/proc/self/status").read_text())[1], 8)


@contextmanager
def running_server(python, env):
    """Run a fork server, and yield the socket for `fork`."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with tempfile.NamedTemporaryFile(prefix="rmb-imported-") as imported:
        words = [python, "-P", fork_server.__file__, imported.name]
        with theirs:
            server = subprocess.Popen(words, stdin=theirs, stdout=subprocess.DEVNULL, env=env, process_group=0)
        with server, ours:
            yield ours


def fork(server, words, files, env, cwd, group=None, new_session=False):
    """Start `python WORDS` as a child that does not outlive this process, and return its id."""
    request = {
        "words": words,
        "env": dict(env),
        "cwd": Path(cwd).absolute(),
        "umask": _umask(),
        "group": os.getpgrp() if group is None else group,
        "new_session": new_session,
    }
    prctl = ctypes.CDLL(None).prctl
    with _adopting:
        # Only for this moment: other orphans would stay here as zombies.
        prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
        try:
            socket.send_fds(server, [json.dumps(request, default=os.fsdecode).encode()], files)
            pid = int(server.recv(16))
        finally:
            prctl(_PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)
    assert pid, f"cannot start {words} in {cwd}"
    return pid


class Forks(ExitStack):
    """One fork server for each of `PROGRAMS`, started at its first use."""

    def __init__(self):
        super().__init__()
        self._servers = {}
        self._variables = _startup_variables(os.environ)

    def in_use(self):
        """Return a context in which `python -m PROGRAM` is forked, unless its options need a real start."""

        def execute_child(process, *arguments):
            options = inspect.signature(_execute_child).bind(process, *arguments).arguments
            env = os.environ if options["env"] is None else options["env"]
            if self._can_fork(options, env):
                self._fork(process, options, env)
            else:
                _execute_child(process, *arguments)

        return patch.object(subprocess.Popen, "_execute_child", execute_child)

    def _can_fork(self, options, env):
        words = options["args"]
        return (
            sys.platform == "linux"
            and isinstance(words, list | tuple)
            and list(words[:2]) == [sys.executable, "-m"]
            and words[2] in PROGRAMS
            and not any(options[name] for name in _UNSUPPORTED)
            and options["umask"] < 0
            and _startup_variables(env) == self._variables
            and len(ascii((words, env))) < fork_server.REQUEST_BYTES_MAX // 4
        )

    def _fork(self, process, options, env):
        words = options["args"][1:]
        program = words[1]
        with _adopting:
            if program not in self._servers:
                self._servers[program] = self.enter_context(running_server(sys.executable, self._variables))
        given = (options["p2cread"], options["c2pwrite"], options["errwrite"])
        files = [inherited if file < 0 else file for inherited, file in enumerate(given)]
        group = None if options["process_group"] < 0 else options["process_group"]
        cwd = options["cwd"] or "."
        process.pid = fork(self._servers[program], words, files, env, cwd, group, options["start_new_session"])
        process._child_created = True
        ends = (options[pipe + end] for pipe in ("p2c", "c2p", "err") for end in ("read", "write"))
        process._close_pipe_fds(*ends)
