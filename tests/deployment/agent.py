"""Runs in the guest: executes the host's shell scripts as root, and reports their output line by line.

Each message is a line of JSON on a virtio serial port. It imports only the standard library.
"""

import json
import os
import subprocess
import threading
import time
from pathlib import Path

ENVIRONMENT = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin", "HOME": "/root", "LANG": "C.UTF-8"}


def main() -> None:
    port = os.open(next(Path("/dev").glob("vport*p1")), os.O_RDWR)
    writing = threading.Lock()

    def send(**message) -> None:
        data = b"\n" + json.dumps(message).encode() + b"\n"  # a power cut may have left half a line
        with writing:
            while data:
                data = data[os.write(port, data) :]

    pending = b""
    while True:
        if not (data := os.read(port, 1 << 16)):
            time.sleep(0.1)  # the host is not connected
        *lines, pending = (pending + data).split(b"\n")
        for line in lines:
            try:
                request = json.loads(line)
            except ValueError:
                continue
            threading.Thread(target=execute, args=(request, send), daemon=True).start()


def execute(request: dict, send) -> None:
    def report(name: str, pipe) -> None:
        for line in pipe:
            send(id=request["id"], **{name: line.decode(errors="replace")})

    pipe = subprocess.PIPE
    arguments = ["bash", "-euo", "pipefail", "-c", request["script"]]
    with subprocess.Popen(arguments, stdin=pipe, stdout=pipe, stderr=pipe, cwd="/root", env=ENVIRONMENT) as process:
        readers = [
            threading.Thread(target=report, args=stream)
            for stream in (("out", process.stdout), ("err", process.stderr))
        ]
        for reader in readers:
            reader.start()
        try:
            with process.stdin:
                process.stdin.write(request["stdin"].encode())
        except BrokenPipeError:
            pass
        for reader in readers:
            reader.join()
    send(id=request["id"], code=process.returncode)


if __name__ == "__main__":
    main()
