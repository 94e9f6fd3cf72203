"""Where positions are kept: in the gateway's store, or in a small file."""

import asyncio
import json
import os
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Protocol

from rmb_peer.protocol.errors import OtherError

KEY = "rmb:bridge:positions"
"""A hash in the gateway's Redis."""

FILE = "bridge.json"

ANSWER_S_MAX = 5.0
"""Longest wait for an answer of the Redis."""

REPEATS = 3
"""Attempts after the first, when the connection fails: loading and saving twice does no harm."""


class Positions(Protocol):
    """Keeps a line of text under a name."""

    async def load(self, name: str) -> str | None:
        """What was saved last."""
        ...

    async def save(self, name: str, text: str) -> None:
        """Keep it; it is safe when this returns."""
        ...


@asynccontextmanager
async def open_positions(redis_url: str | None, data: Path) -> AsyncIterator[Positions]:
    """Those of a Redis, or of a file in the folder `data` where there is no Redis.

    Raises:
        OtherError: the file holds something else, or the directory cannot be used.
    """
    if redis_url is None:
        try:
            positions = FilePositions(data / FILE)
        except ValueError as error:
            raise OtherError(str(error)) from None
        except OSError as error:
            advice = "set `data` to a writable directory"
            raise OtherError(f"cannot keep positions in {data}: {error.strerror}; {advice}") from None
        yield positions
        return
    from rmb_peer.store.library import open_redis

    redis = open_redis(redis_url, repeats=REPEATS, socket_timeout=ANSWER_S_MAX)
    try:
        yield RedisPositions(redis)
    finally:
        await redis.aclose()


class RedisPositions:
    """In a hash of a Redis or Valkey."""

    def __init__(self, redis: Any) -> None:
        """Use this client of redis-py."""
        self._redis = redis

    async def load(self, name: str) -> str | None:
        """See `Positions`."""
        value = await self._redis.hget(KEY, name)
        return None if value is None else value.decode()

    async def save(self, name: str, text: str) -> None:
        """See `Positions`."""
        await self._redis.hset(KEY, name, text)


class FilePositions:
    """In a JSON file, which is replaced as a whole."""

    def __init__(self, path: Path) -> None:
        """Read what is there.

        Raises:
            ValueError: the file holds something else.
        """
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._path = path
        self._writing = threading.Lock()
        self._all: dict[str, str] = {}
        if path.exists():
            try:
                self._all = json.loads(path.read_text(encoding="utf-8"))
                if not isinstance(self._all, dict) or not all(isinstance(text, str) for text in self._all.values()):
                    raise ValueError
            except ValueError:
                raise ValueError(f"{path} holds no positions of a bridge: move it away to begin anew") from None

    async def load(self, name: str) -> str | None:
        """See `Positions`."""
        return self._all.get(name)

    async def save(self, name: str, text: str) -> None:
        """See `Positions`."""
        self._all[name] = text
        await asyncio.to_thread(self._write)  # a disk that is busy with objects can take seconds

    def _write(self) -> None:
        beside = self._path.with_suffix(".new")
        with self._writing:
            with beside.open("w", encoding="utf-8") as file:
                json.dump(self._all.copy(), file, indent=1, sort_keys=True)
                file.flush()
                os.fsync(file.fileno())
            beside.replace(self._path)
