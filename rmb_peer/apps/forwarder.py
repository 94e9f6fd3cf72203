"""The child process that serves the applications, so that they share neither files nor time with the gateway.

Its standard input is a socket. The gateway sends its listeners there, then a line of JSON with the settings, and gets
a line with a report on standard output. The process ends when that socket closes.

To stay small, it runs without installed packages and without asyncio, which would double its memory.
"""

import json
import resource
import selectors
import signal
import socket
import sys
import time
from contextlib import suppress
from functools import partial
from typing import Any

from rmb_peer.apps.ends import READ_BYTES
from rmb_peer.apps.passwords import Account
from rmb_peer.apps.session import Session, Sessions
from rmb_peer.runtime.processes.open_files import raise_open_files

LAST_REPLIES_S_MAX = 1.0

LISTENERS_PER_MESSAGE = 200
"""Linux passes at most 253 files at once."""

OWN_FILES = 12
STRANGER_FILES = 16
"""Files that logged-in connections leave free: for the process itself, and to tell others why they are refused."""


class Forwarder:
    """Accepts connections as the gateway at the other end of `control` says."""

    def __init__(self, control: socket.socket, redis_socket: str) -> None:
        self._control = control
        self._selector = selectors.DefaultSelector()
        self._sessions = Sessions(self._selector, redis_socket)
        self._listeners: list[socket.socket] = []
        self._line = b""
        self._received: list[int] = []
        self._files = 0
        self._strangers_max = 0
        self._is_wanted = True

    def run(self) -> None:
        """Serve until the gateway has gone, then pass on the last replies of Redis."""
        self._selector.register(self._control, selectors.EVENT_READ, self._read_control)
        while self._is_wanted:
            self._serve(None)
        self._selector.unregister(self._control)
        self._close_listeners()
        deadline_s = time.monotonic() + LAST_REPLIES_S_MAX
        while self._sessions.admitted and (left_s := deadline_s - time.monotonic()) > 0:
            self._serve(left_s)

    def _serve(self, wait_s: float | None) -> None:
        if self._sessions.strangers:
            oldest, deadline_s = next(iter(self._sessions.strangers.items()))
            if (left_s := deadline_s - time.monotonic()) <= 0:
                oldest.close()
            wait_s = wait_s or left_s
        for key, events in self._selector.select(wait_s):
            key.data(events)

    def _read_control(self, _events: int) -> None:
        data, files, *_ = socket.recv_fds(self._control, READ_BYTES, LISTENERS_PER_MESSAGE)
        self._is_wanted = bool(data)
        self._received += files
        self._line += data
        if data.endswith(b"\n"):
            self._apply(json.loads(self._line))
            self._line = b""
            self._received = []
            with suppress(BrokenPipeError), open(sys.stdout.fileno(), "w", closefd=False) as output:
                output.write(json.dumps([self._sessions.rejected, self._sessions.refused]) + "\n")
            self._sessions.rejected.clear()
            self._sessions.refused.clear()

    def _apply(self, settings: dict[str, Any]) -> None:
        sessions = self._sessions
        accounts = [Account(*fields) for fields in settings["accounts"]]
        if removed := set(sessions.accounts).difference(accounts):
            for session in [session for session, account in sessions.admitted.items() if account in removed]:
                session.close()
        sessions.accounts = accounts
        sessions.created.clear()
        self._close_listeners()
        for address, file in zip(settings["addresses"], self._received, strict=True):
            listener = socket.socket(fileno=file)
            listener.setblocking(False)
            self._listeners.append(listener)
            self._selector.register(listener, selectors.EVENT_READ, partial(self._accept, address, listener))
        self._files = resource.getrlimit(resource.RLIMIT_NOFILE)[0] - OWN_FILES - 2 * len(self._listeners)
        self._strangers_max = settings["connections_max"]
        sessions.admitted_max = min(settings["connections_max"], (self._files - STRANGER_FILES) // 2)

    def _close_listeners(self) -> None:
        while self._listeners:
            self._selector.unregister(listener := self._listeners.pop())
            listener.close()

    def _accept(self, address: str, listener: socket.socket, _events: int) -> None:
        if listener not in self._listeners:  # it was replaced in this round
            return
        sessions = self._sessions
        room = min(self._strangers_max, self._files // 2 - len(sessions.admitted))  # each may need a second file
        try:
            connection, _ = listener.accept()
        except (BlockingIOError, ConnectionError):
            return
        except OSError as error:
            sessions.refused[address] = str(error.strerror)
            return
        if sessions.strangers and len(sessions.strangers) >= room:
            reason = f"too many connections ({len(sessions.admitted)}, and {room} that have not logged in)"
            sessions.refused[address] = reason
            next(iter(sessions.strangers)).close(reason)
        with suppress(OSError):  # a Unix socket has no such option
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        Session(sessions, address, connection)


def main(redis_socket: str) -> None:
    """Run the process. It ignores signals to its group, because workers need it while the gateway stops."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    raise_open_files()
    Forwarder(socket.socket(fileno=sys.stdin.fileno()), redis_socket).run()
