"""The kinds of traffic that compete for a link in `sharing`. Each runs until its sites end."""

import base64
import json
import math
import os
import socket
import threading
import time
import uuid
from collections.abc import Callable
from contextlib import suppress

from redis import Redis, RedisError

from tests.benchmarks.wan.sites import START_S, Site

TIMEOUT_S = 30
ECHO_BYTES = 500
"""Roughly a small call with its envelope."""

TUNNEL_PORT = 7001


def in_background(work: Callable[[], None]) -> None:
    def run() -> None:
        with suppress(OSError, RedisError, ValueError):  # the sites have ended
            work()

    threading.Thread(target=run, daemon=True).start()


def push(redis: Redis, target: Site, command: str, size: int = 0, **fields: object) -> str:
    """Send random bytes, and return the list for the response."""
    returns = uuid.uuid4().hex
    fields |= {"ver": 1, "now": 0, "exp": TIMEOUT_S, "dst": [target.name], "cmd": command, "ret": returns}
    redis.lpush("msgbus.system.local", json.dumps(fields | {"dat": base64.b64encode(os.urandom(size)).decode()}))
    return returns


class Backlog:
    """Durable messages with an ordering key of their own."""

    def __init__(self, source: Site, target: Site, command: str, size: int, count: int = 1) -> None:
        self._redis, self._command, self._size = target.redis(), command, size
        with source.redis() as redis:
            for _ in range(count):
                push(redis, target, command, size, keep=3600, one_way=True, ordering_key=command)

    @property
    def received(self) -> int:
        return self._size * self._redis.llen(f"msgbus.{self._command}")


def serve_streams(site: Site) -> None:
    site.start("video", "rmb-peer", "serve", "video", "--stream", "--workers", 6, "--", "cat", "/dev/urandom")
    site.wait_for_log("video", "serving")


class Stream:
    """An endless response from `serve_streams`, read as fast as it comes."""

    def __init__(self, source: Site, target: Site) -> None:
        self.received, self.ended = 0, False
        self.arrivals_s = [time.monotonic()]
        self._redis = target.redis()
        self._returns = push(self._redis, source, "video", stream=True)
        in_background(self._read)

    def _read(self) -> None:
        while not self.ended:
            part = json.loads(self._redis.brpop(self._returns, 0)[1])
            self.arrivals_s.append(time.monotonic())
            self.received += len(base64.b64decode(part["dat"] or ""))
            self.ended = not part.get("more")


class Tunnel:
    """An endless download through `forward` and `serve --tcp`."""

    def __init__(self, source: Site, target: Site) -> None:
        self.received = 0
        source.enter()
        with socket.create_server(("127.0.0.1", TUNNEL_PORT)) as listener:
            listener.settimeout(START_S)
            source.start("files", "rmb-peer", "serve", "files", "--tcp", f"127.0.0.1:{TUNNEL_PORT}")
            target.start("forward", "rmb-peer", "forward", TUNNEL_PORT, source.name, "files")
            source.wait_for_log("files", "serving")
            target.wait_for_log("forward", "listening")
            self._client = socket.create_connection(("127.0.0.1", TUNNEL_PORT))
            self._server = listener.accept()[0]

    def start(self) -> None:
        in_background(self._write)
        in_background(self._read)

    def _write(self) -> None:
        while True:
            self._server.sendall(os.urandom(2**16))

    def _read(self) -> None:
        while data := self._client.recv(2**16):
            self.received += len(data)


class Caller:
    """Small calls to the other site: through the gateways, and as an echo on an open TCP connection."""

    def __init__(self, site: Site, other: Site) -> None:
        self._redis, self._other = site.redis(), other
        other.enter()
        with socket.create_server((other.address, 0)) as listener:
            site.enter()
            self._client = socket.create_connection(listener.getsockname())
            self._server = listener.accept()[0]
        in_background(self._echo)

    def call_s(self) -> float:
        """Return infinity if the call fails."""
        start_s = time.monotonic()
        entry = self._redis.brpop(push(self._redis, self._other, "rmb.version"), TIMEOUT_S + 5)
        return time.monotonic() - start_s if entry and not json.loads(entry[1])["err"] else math.inf

    def echo_s(self) -> float:
        start_s = time.monotonic()
        self._client.sendall(bytes(ECHO_BYTES))
        self._client.recv(ECHO_BYTES, socket.MSG_WAITALL)
        return time.monotonic() - start_s

    def _echo(self) -> None:
        while data := self._server.recv(ECHO_BYTES, socket.MSG_WAITALL):
            self._server.sendall(data)
