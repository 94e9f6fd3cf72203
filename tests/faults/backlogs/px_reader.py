"""A reader for each output of px: `px_reader pipe|fifo|file|socket|tail PATH`."""

import json
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

from tests.faults.backlogs.records import MESSAGE_BYTES, PAUSE_S, Recorder

BLOCK_BYTES = 512
"""As with any buffered reader, a block usually ends within a line."""


def lines(recorder: Recorder, read: Callable[[int], bytes]) -> Iterator[bytes]:
    """Yield every line that was begun before SIGTERM, also one that the end of the input cuts."""
    begun = b""
    while (begun or not recorder.is_stopping) and (block := read(1 if recorder.is_stopping else BLOCK_BYTES)):
        *whole, begun = (begun + block).split(b"\n")
        yield from whole
    if begun:
        yield begun


def numbered(recorder: Recorder, source: Iterator[bytes]) -> Iterator[bytes]:
    """Yield the messages of JSON lines. A cut line is left out, because the reader asks for its number again."""
    for line in source:
        if recorder.is_stopping or not line.endswith(b"\n"):
            return
        yield json.loads(line)["data"].encode()


def from_fifo(recorder: Recorder, path: str) -> Iterator[bytes]:
    with Path(path).open("rb", buffering=0) as fifo:
        yield from lines(recorder, fifo.read)


def from_file(recorder: Recorder, path: str) -> Iterator[bytes]:
    with Path(path).open("rb") as file:
        file.seek(recorder.count * (MESSAGE_BYTES + 1))
        while not recorder.is_stopping and (line := file.readline()).endswith(b"\n"):
            yield line[:-1]


def from_socket(recorder: Recorder, path: str) -> Iterator[bytes]:
    with socket.socket(socket.AF_UNIX) as connection, suppress(ConnectionError, FileNotFoundError):
        connection.connect(path)
        connection.sendall(b'{"follow": %d}\n' % (recorder.count + 1))
        yield from numbered(recorder, connection.makefile("rb"))


def from_tail(recorder: Recorder, path: str) -> Iterator[bytes]:
    words = (sys.executable, "-m", "rmb_peer.px", "tail", path, "--from", str(recorder.count + 1))
    with subprocess.Popen(words, stdout=subprocess.PIPE) as tail:
        yield from numbered(recorder, tail.stdout)
        tail.terminate()


def messages(recorder: Recorder, kind: str, path: str) -> Iterator[bytes]:
    """Read standard input once, or another output again whenever it ends."""
    if kind == "pipe":
        yield from lines(recorder, sys.stdin.buffer.raw.read)
        return
    read = {"fifo": from_fifo, "file": from_file, "socket": from_socket, "tail": from_tail}[kind]
    while not recorder.is_stopping:
        yield from read(recorder, path)
        time.sleep(PAUSE_S)


def main() -> None:
    recorder = Recorder()
    print("reading", file=sys.stderr)
    for data in messages(recorder, *sys.argv[1:]):
        if pause_s := recorder.record(data):
            time.sleep(pause_s)


if __name__ == "__main__":
    main()
