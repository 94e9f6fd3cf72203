"""What kind of server a store is, and whether it keeps what it is given. Asked once at the start."""

import asyncio
import logging
import random
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from redis import exceptions
from redis.asyncio import Redis

from rmb_peer.protocol.backoff import Backoff
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.service_manager import extend_start
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import ANSWER_S_MAX, pack

VERSION_MIN = (6, 2)
"""Has BLMOVE, and ranges of streams without their first entry."""

RETRY_S_FIRST, RETRY_S_MAX = 0.1, 2.0
"""Pause between questions while the server reads its file, which can take minutes."""

_PASSING = (exceptions.BusyLoadingError, exceptions.MasterDownError)
_QUESTIONS = [pack(command) for command in (("PING",), ("HELLO", 2), ("INFO",))]
_LOG = get_logger("store")


@dataclass(frozen=True, slots=True)
class StoreServer:
    """A server, as far as its user may know it.

    Attributes:
        version: such as `7.2.4`; empty when it is not told.
        is_cluster: whether it is in cluster mode, even with one node.
        eviction: see `eviction_problem`.
    """

    version: str = ""
    is_cluster: bool = False
    eviction: str | None = None

    @property
    def too_old(self) -> str | None:
        """Why this version cannot be used; `None` when it can, or is not known."""
        numbers = self.version.split(".")[:2]
        if not all(map(str.isdecimal, numbers)) or tuple(map(int, numbers)) >= VERSION_MIN:
            return None
        return f"it is Redis {self.version}, which lacks commands that are needed: use Redis 6.2 or later, or Valkey"


async def ask_server(redis: Redis, answer_s_max: float = ANSWER_S_MAX) -> StoreServer:
    """As `server_when_ready`, for the server of a client of redis-py."""
    client = StoreClient(StoreAddress.of(redis), answer_s_max=answer_s_max)
    try:
        return await server_when_ready(client)
    finally:
        await client.close()


async def server_when_ready(client: StoreClient) -> StoreServer:
    """Ask a server what it is. While it reads its file, as after a reboot, or cannot write it, this waits and says so.

    Raises:
        exceptions.RedisError: there is no answer, or the login is refused.
    """
    pauses = Backoff(RETRY_S_FIRST, RETRY_S_MAX, random.random)
    waits = False
    while True:
        try:
            ready, hello, info = await client.answers_of(_QUESTIONS)
            if not isinstance(ready, exceptions.RedisError) or isinstance(ready, exceptions.NoPermissionError):
                return _server_of(hello, info)
            raise ready
        except exceptions.RedisError as error:
            if not isinstance(error, _PASSING) and not str(error).startswith("MISCONF"):
                raise
            if isinstance(error, exceptions.BusyLoadingError):
                extend_start()
            if not waits:
                event(_LOG, logging.WARNING, "the store is not ready, waiting for it", reason=str(error))
                waits = True
        await asyncio.sleep(pauses.next_s())


def eviction_problem(memory: Mapping[str, Any]) -> str | None:
    """Why a server may throw away what it was given, from `INFO memory`; `None` when it will not."""
    policy = memory.get("maxmemory_policy", "noeviction")
    if str(memory.get("maxmemory", 0)) == "0" or policy == "noeviction":
        return None
    return f"may throw away messages when memory is full: maxmemory-policy is {policy}, set it to noeviction"


def info_of(text: bytes) -> dict[str, str]:
    """The lines of an answer to INFO."""
    lines = (line.partition(":") for line in text.decode(errors="replace").splitlines())
    return {name: value for name, separator, value in lines if separator}


def _server_of(hello: Any, info: Any) -> StoreServer:
    """What two answers tell. Hosted servers often refuse INFO, and those before Redis 6 do not know HELLO."""
    told = info_of(info) if isinstance(info, bytes) else {}
    greeting = dict(zip(hello[::2], hello[1::2], strict=False)) if isinstance(hello, list) else {}
    version = greeting.get(b"version") or told.get("redis_version", "").encode()
    return StoreServer(
        version=version.decode(errors="replace") if isinstance(version, bytes) else "",
        is_cluster=greeting.get(b"mode") == b"cluster" or told.get("cluster_enabled") == "1",
        eviction=eviction_problem(told),
    )
