"""Storage of each subscription's position (how far it has replicated), in the gateway's Redis or in a JSON file."""

import asyncio
import json
import threading
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from rmb_peer.protocol.errors import OtherError
from rmb_peer.runtime.files.git_ignore import make_ignored_directory
from rmb_peer.runtime.files.output_files import replacing
from rmb_peer.runtime.files.unfinished_files import remove_unfinished

if TYPE_CHECKING:
    from rmb_peer.store.fence import Fence

KEY = "rmb:bridge:positions"
"""Key of the Redis hash that records how far each of a bridge's subscriptions has replicated."""

LEASE_KEY = "rmb:bridge:lease"
"""Key of the lease that decides which of several bridge processes is active."""

FILE = "bridge.json"

STATUS = "status"
"""Name under which the bridge saves its status next to its stream positions, for `rmb-peer bridge status`."""

OWNER = "owner"
"""Name under which the bridge saves its own twin record, by which a backup is known to be this site's."""

SAVED_BY = "saved by"
"""Name under which the bridge saves its author key, so that it takes over no other bridge's positions."""

TERM = "term"
"""Name under which the id of the latest term is saved, both with the shared positions and in the data directory."""

OWN_KEYS = "own authors"
"""Name under which the data directory lists the author keys that it was used with since its latest term.

A lease in NATS is named after the key, so the newest positions can be under any of them.
"""

NOT_SHARED = (STATUS, TERM, OWN_KEYS)
"""The names whose values are not copied from one store to another."""

STATUS_EVERY_S = 2.0

ANSWER_S_MAX = 5.0
"""Timeout of a Redis command."""

REPEATS = 3
"""Number of retries after a Redis connection error; loading and saving are idempotent."""


class Positions(Protocol):
    """The interface of a persistent key-value store of strings, used for positions and other bridge state."""

    async def load(self, name: str) -> str | None:
        """Return the value saved under `name`, or `None`."""
        ...

    async def save(self, name: str, text: str) -> None:
        """Save a subscription's replication progress, `text`, under `name`. Return only after it is stored."""
        ...

    async def load_all(self) -> dict[str, str]:
        """Return all saved values by name."""
        ...


@asynccontextmanager
async def open_positions(redis_url: str | None, data: Path, fence: "Fence | None" = None) -> AsyncIterator[Positions]:
    """Open the position store in Redis, or in a file in the directory `data` if `redis_url` is `None`.

    With `fence`, Redis rejects all commands once another process has taken over.

    Raises:
        OtherError: the file is malformed, or the directory cannot be used.
    """
    if redis_url is None:
        yield open_file(data)
        return
    from rmb_peer.store.library import open_redis

    redis = open_redis(redis_url, repeats=REPEATS, socket_timeout=ANSWER_S_MAX)
    try:
        yield RedisPositions(redis if fence is None else fence.apply(redis))
    finally:
        await redis.aclose()


def open_file(data: Path) -> "FilePositions":
    """Open the position store in the directory `data`. Raise the errors of `open_positions`."""
    try:
        return FilePositions(data / FILE)
    except ValueError as error:
        raise OtherError(str(error)) from None
    except OSError as error:
        advice = "set `data` to a writable directory"
        raise OtherError(f"cannot keep positions in {data}: {error.strerror}; {advice}") from None


class RedisPositions:
    """Storage, in a Redis hash, of how far each of a bridge's subscriptions has replicated."""

    def __init__(self, redis: Any) -> None:
        """Store the subscriptions' positions through `redis`, an asyncio redis-py client."""
        self._redis = redis

    async def load(self, name: str) -> str | None:
        """Return the value of the hash field `name`, or `None`."""
        value = await self._redis.hget(KEY, name)
        return None if value is None else value.decode()

    async def load_all(self) -> dict[str, str]:
        """Return all fields of the hash."""
        return {name.decode(): value.decode() for name, value in (await self._redis.hgetall(KEY)).items()}

    async def save(self, name: str, text: str) -> None:
        """Save a subscription's replication progress, `text`, in the field `name` of the Redis hash."""
        await self._redis.hset(KEY, name, text)


class FilePositions:
    """Storage of how far each subscription has replicated, in a JSON file that is replaced atomically on each save."""

    def __init__(self, path: Path) -> None:
        """Load the positions from `path`, if the file exists.

        Raises:
            ValueError: the file is not a positions file.
        """
        make_ignored_directory(path.parent)
        self._path = path
        self._writing = threading.Lock()
        self._changes = 0
        self._written = 0
        self._all: dict[str, str] = {}
        if path.exists():
            try:
                self._all = json.loads(path.read_text(encoding="utf-8"))
                if not isinstance(self._all, dict) or not all(isinstance(text, str) for text in self._all.values()):
                    raise ValueError
            except ValueError:
                raise ValueError(
                    f"{path} is not a bridge's positions file: move it away to start from scratch"
                ) from None

    async def load(self, name: str) -> str | None:
        """Return the value saved under `name`, or `None`."""
        return self._all.get(name)

    async def load_all(self) -> dict[str, str]:
        """Return all saved values by name."""
        return self._all.copy()

    async def save(self, name: str, text: str) -> None:
        """Save `text` under `name` and rewrite the file."""
        await self.save_all({name: text})

    async def save_all(self, values: Mapping[str, str]) -> None:
        """Save several values with one write, which all saves that wait for the disk share."""
        self._all.update(values)
        self._changes += 1
        await asyncio.to_thread(self._write, self._changes)  # a disk that is busy with objects can take seconds

    def _write(self, change: int) -> None:
        with self._writing:
            if change <= self._written:
                return
            if not self._written:  # not on opening: a process that only reads must not disturb one that writes
                remove_unfinished(self._path.parent, self._path.name)
            included = self._changes
            with replacing(self._path, 0o666) as new, new.open("w", encoding="utf-8") as file:
                json.dump(self._all.copy(), file, indent=1, sort_keys=True)
            self._written = included
