"""Starts a release's programs by forking, because their imports cost far more than most commands do.

That release's Python runs this file, with the path of a socket. A client sends one JSON line, then signal numbers as
bytes, and gets the exit code. A program is killed when its client goes away, and all are when standard input ends.
The server imports whatever an ended program had imported, so it needs to know no module's name.
"""

import atexit
import gc
import json
import os
import runpy
import selectors
import signal
import socket
import sys
import traceback
from contextlib import suppress
from importlib import import_module
from pathlib import Path


def _become(request: dict, modules: Path) -> None:
    known, code = set(sys.modules), 1
    try:
        os.chdir(request["home"])
        for number, path in enumerate((os.devnull, request["out"], request["err"])):
            os.dup2(os.open(path, os.O_RDWR | os.O_APPEND), number)
        sys.argv = request["words"]
        runpy.run_path(sys.argv[0], run_name="__main__")
    except SystemExit as ended:
        code = int(ended.code or 0)
    except BaseException:  # noqa: BLE001  # as the interpreter does
        traceback.print_exc()
    finally:
        with suppress(Exception):
            atexit._run_exitfuncs()
            sys.stdout.flush()
            sys.stderr.flush()
            modules.write_text(" ".join(name for name in list(sys.modules) if name not in known))
        os._exit(code)


def _learn(modules: Path) -> None:
    with suppress(FileNotFoundError):
        for name in modules.read_text().split():
            with suppress(ImportError):
                import_module(name)
        modules.unlink()
    gc.freeze()


def _serve(path: Path, clients: dict[int, socket.socket]) -> None:
    listener, events = socket.create_server(str(path), family=socket.AF_UNIX), selectors.PollSelector()
    for source in (listener, sys.stdin):
        events.register(source, selectors.EVENT_READ)
    print("ready", flush=True)
    while True:
        for key, _ in events.select(0.02):
            if key.fileobj is sys.stdin:
                return
            if key.fileobj is listener:
                client = listener.accept()[0]
                with client.makefile("rb", buffering=0) as lines:
                    request = json.loads(lines.readline())
                if not (pid := os.fork()):
                    for inherited in (listener, client, *clients.values()):
                        inherited.close()
                    _become(request, path.with_name(str(os.getpid())))
                clients[pid] = client
                events.register(client, selectors.EVENT_READ, pid)
            else:
                os.kill(key.data, (key.fileobj.recv(1) or [signal.SIGKILL])[0])
        while clients and (ended := os.waitpid(-1, os.WNOHANG))[0]:
            with clients.pop(ended[0]) as client, suppress(OSError):
                events.unregister(client)
                client.sendall(b"%d" % os.waitstatus_to_exitcode(ended[1]))
            _learn(path.with_name(str(ended[0])))


if __name__ == "__main__":
    running: dict[int, socket.socket] = {}
    try:
        _serve(Path(sys.argv[1]), running)
    finally:
        for child in running:
            os.kill(child, signal.SIGKILL)
