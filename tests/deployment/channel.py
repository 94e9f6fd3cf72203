"""The host's end of the connection to the guest's agent."""

import json
import queue
import socket
import threading
import time
import uuid
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from tests.deployment.host import Failure


class GuestStopped(Failure):
    """The guest was switched off while a script ran."""


class Silent(Failure):
    """A script did not end in time."""


class Channel:
    """Runs scripts in the guest, any number at a time."""

    def __init__(self, path: Path) -> None:
        self._socket = socket.socket(socket.AF_UNIX)
        try:
            self._socket.connect(str(path))
        except OSError:
            self._socket.close()
            raise
        self._waiting: dict[str, queue.SimpleQueue] = {}
        self._writing = threading.Lock()
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def execute(self, script: str, stdin: str, timeout: float) -> Iterator[dict]:
        """Start a script. The iterator yields its messages; the last one has the exit code."""
        name = uuid.uuid4().hex
        self._waiting[name] = queue.SimpleQueue()
        try:
            with self._writing:
                self._socket.sendall(
                    b"\n" + json.dumps({"id": name, "script": script, "stdin": stdin}).encode() + b"\n"
                )
        except OSError as error:
            raise GuestStopped(f"the guest is off, so it cannot run: {script}") from error
        return self._messages(name, script, time.monotonic() + timeout)

    def wait_closed(self) -> None:
        self._reader.join()

    def close(self) -> None:
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        self._reader.join()
        self._socket.close()

    def _messages(self, name: str, script: str, deadline: float) -> Iterator[dict]:
        try:
            while True:
                try:
                    message = self._waiting[name].get(timeout=max(0, deadline - time.monotonic()))
                except queue.Empty:
                    raise Silent(f"timeout in the guest: {script}") from None
                if message is None:
                    raise GuestStopped(f"the guest stopped during: {script}")
                yield message
                if "code" in message:
                    return
        finally:
            del self._waiting[name]

    def _read(self) -> None:
        with suppress(OSError), self._socket.makefile("rb") as lines:
            for line in lines:
                with suppress(ValueError, KeyError):
                    message = json.loads(line)
                    self._waiting[message["id"]].put(message)
        for messages in list(self._waiting.values()):
            messages.put(None)
