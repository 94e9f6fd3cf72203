"""`stand_in.py SOCKET -m MODULE ...` takes the place of `python -m MODULE ...`, which `launcher.py` starts for it.

The program gets this process's streams, directory, variables and signals, and this process ends as the program does.
"""

import json
import os
import signal
import socket
import sys
from contextlib import suppress


def main(path, *words):
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as launcher:

        def forward(number, _):
            with suppress(ConnectionError):  # the program has just ended
                launcher.send(bytes([number]))

        launcher.connect(path)
        request = {"words": words, "cwd": os.getcwd(), "env": dict(os.environ)}  # noqa: PTH109  # pathlib loads slowly
        socket.send_fds(launcher, [json.dumps(request).encode()], [0, 1, 2])
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, forward)
        code = int(launcher.recv(16))
    if code < 0:
        with suppress(OSError):  # SIGKILL has no handler
            signal.signal(-code, signal.SIG_DFL)
        signal.raise_signal(-code)
    return code


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
