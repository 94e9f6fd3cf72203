"""Starts programs by forking, because their imports cost far more than most commands do.

The Python of any release runs this file, with a packet socket as standard input; `forks.py` is the client. A request is
JSON with three file descriptors, and the response is a process id. The server imports whatever an ended program had
imported, so it needs to know no module's name.
"""

import atexit
import ctypes
import gc
import json
import os
import runpy
import signal
import socket
import sys
import threading
import traceback
from contextlib import suppress
from importlib import import_module
from pathlib import Path

REQUEST_BYTES_MAX = 2**17
_PR_SET_PDEATHSIG = 1


def _inherit(request, files):
    """Give this process what a newly started program would have inherited."""
    for number, file in enumerate(files):
        os.dup2(file, number)
        os.close(file)
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        old = getattr(sys, name)
        binary = os.fdopen(number, old.mode + "b", 0 if number and old.write_through else -1, closefd=False)
        by_line = name == "stderr" or binary.isatty()
        stream = type(old)(binary, old.encoding, old.errors, "\n", by_line, old.write_through)
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)
    os.chdir(request["cwd"])
    os.umask(request["umask"])
    os.environ.clear()
    os.environ.update(request["env"])
    if request["new_session"]:
        os.setsid()
    else:
        os.setpgid(0, request["group"])


def _run(words):
    """Run `-m MODULE ...` or `SCRIPT ...` as the interpreter does, and return the exit code."""
    try:
        if words[0] == "-m":
            sys.argv = words[1:]
            runpy.run_module(words[1], run_name="__main__", alter_sys=True)
        else:
            sys.argv = words
            runpy.run_path(words[0], run_name="__main__")
    except SystemExit as ended:
        if isinstance(ended.code, int | None):
            return ended.code or 0
        print(ended.code, file=sys.stderr)
        return 1
    except BaseException:  # noqa: BLE001
        traceback.print_exc()
        return 1
    return 0


def _become(words, imported):
    known = set(sys.modules)
    code = _run(words)
    try:
        threading._shutdown()
        atexit._run_exitfuncs()
        sys.stdout.flush()
        sys.stderr.flush()
        with imported.open("a") as names:
            names.write("".join(f"{name}\n" for name in list(sys.modules) if name not in known))
    finally:
        os._exit(code)


def _fork(client, request, files, imported):
    """Fork twice, so that the program is an orphan, which the client adopts. Return its id."""
    server_end, program_end = socket.socketpair()
    if middle := os.fork():
        program_end.close()
        os.waitpid(middle, 0)
        with server_end:
            server_end.sendall(b".")
            return server_end.recv(16)
    try:
        if not os.fork():
            client.close()
            server_end.close()
            with program_end:
                # Wait for the adoption. Later, it would count as the parent's death, and could orphan the client's
                # process group, whose stopped processes the kernel then resumes.
                program_end.recv(1)
                ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
                _inherit(request, files)
                program_end.sendall(b"%d" % os.getpid())
            _become(request["words"], imported)
    finally:
        os._exit(1)


def _serve(imported):
    client = socket.socket(fileno=os.dup(0))
    position = 0
    while True:
        request, files, _, _ = socket.recv_fds(client, REQUEST_BYTES_MAX, 3)
        if not request:
            return
        client.sendall(_fork(client, json.loads(request), files, imported) or b"0")
        for file in files:
            os.close(file)
        names = imported.read_text()[position:]
        position += len(names)
        for name in names.split():
            with suppress(ImportError):
                import_module(name)
        gc.freeze()


if __name__ == "__main__":
    _serve(Path(sys.argv[1]))
