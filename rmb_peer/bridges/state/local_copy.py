"""A copy in `data` of the positions in Redis, from which a bridge continues if it gets another Redis, or none.

The copy names its Redis, and is never used for that one: its operator may have restored or emptied it on purpose.
A new Redis may be a restored one too, so it keeps the positions that it has.
"""

import asyncio
import json
import logging
import re
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from rmb_peer.bridges.state.former_stores import follow, take_over
from rmb_peer.bridges.state.positions import NOT_SHARED, SAVED_BY, STATUS_EVERY_S, Positions, open_file
from rmb_peer.protocol.errors import OtherError
from rmb_peer.runtime.concurrency.tasks import is_set_within
from rmb_peer.runtime.files.git_ignore import make_ignored_directory
from rmb_peer.runtime.files.output_files import replacing
from rmb_peer.runtime.files.unfinished_files import remove_unfinished
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.library import AWAY
from rmb_peer.store.url import public_url

COPY_FILE = "bridge-copy.json"

_NOT_COPIED = (*NOT_SHARED, SAVED_BY)
"""`SAVED_BY` in a new Redis tells `StoreNote` that the operator has moved the positions."""

_LOG = get_logger("bridge")


class _Copy(NamedTuple):
    """The content of `COPY_FILE`: the `values` that the bridge with the key `author` had in `redis`.

    `left` has the addresses that the bridge used before `redis`, where its positions are outdated.
    """

    author: str
    redis: str
    values: dict[str, str]
    left: Sequence[str] = ()


class LocalCopy:
    """The store `in_redis` of the bridge `author`, with a copy in the directory `data`.

    Before its first use, it takes over the copy of another Redis than `redis_url`.
    """

    def __init__(self, in_redis: Positions, redis_url: str, data: Path, author: bytes) -> None:
        self._in_redis = in_redis
        self._address = _address(redis_url)
        self._path = data / COPY_FILE
        self._author = author
        copy = _own_copy(self._path, author)
        self._former = _left_behind(copy, redis_url)
        self._used = [] if copy is None else [*copy.left, copy.redis]
        self._taking_over = asyncio.Lock()
        self._copied: dict[str, str] | None = None
        self._has_warned = False

    async def load(self, name: str) -> str | None:
        """Return the value saved under `name`, or `None`."""
        await self._take_over()
        return await self._in_redis.load(name)

    async def load_all(self) -> dict[str, str]:
        """Return all saved values by name."""
        await self._take_over()
        return await self._in_redis.load_all()

    async def save(self, name: str, text: str) -> None:
        """Save `text` under `name` in Redis."""
        await self._take_over()
        await self._in_redis.save(name, text)

    async def run(self, stop: asyncio.Event) -> None:
        """Update the copy periodically, until `stop` is set."""
        while not await is_set_within(stop, STATUS_EVERY_S):
            await self.update()

    async def update(self) -> None:
        """Replace an outdated copy. A failure is only logged, because a bridge with Redis needs no directory."""
        try:
            saved = await asyncio.wait_for(self.load_all(), STATUS_EVERY_S)
        except (*AWAY, TimeoutError):  # the status shows an outage
            return
        values = {name: text for name, text in saved.items() if name not in _NOT_COPIED}
        if values == self._copied:
            return
        left = sorted(set(self._used) - {self._address})
        try:
            await asyncio.to_thread(self._write, _Copy(self._author.hex(), self._address, values, left))
        except OSError as error:
            self._warn(str(error))
        else:
            self._copied = values

    async def _take_over(self) -> None:
        async with self._taking_over:
            for name, text in list(self._former.items()):
                if self._address in self._used or await self._in_redis.load(name) is None:
                    await take_over(self._in_redis, name, text)
                del self._former[name]

    def _write(self, copy: _Copy) -> None:
        if (present := _read(self._path)) and present.author != copy.author:
            self._warn(f"{self._path} was saved with another key: remove it, or give each bridge its own `data`")
            return
        if self._copied is None:
            make_ignored_directory(self._path.parent)
            remove_unfinished(self._path.parent, self._path.name)
        with replacing(self._path, 0o666) as new:
            new.write_text(json.dumps(copy._asdict(), indent=1, sort_keys=True), encoding="utf-8")

    def _warn(self, reason: str) -> None:
        if not self._has_warned:
            event(_LOG, logging.WARNING, "cannot keep a copy of the positions in the data directory", reason=reason)
        self._has_warned = True


async def move_to_file(data: Path, redis_url: str | None, author: bytes) -> None:
    """Move the copy of another Redis than `redis_url` into the file that a standby, or a bridge without Redis, reads.

    Raises:
        OtherError: that file is malformed, or the directory cannot be written.
    """
    if values := _left_behind(_own_copy(data / COPY_FILE, author), redis_url):
        try:
            await follow(open_file(data), values | {SAVED_BY: author.hex()})
            (data / COPY_FILE).unlink(missing_ok=True)
        except OSError as error:
            raise OtherError(f"cannot take over the positions in {data / COPY_FILE}: {error.strerror}") from None


def _left_behind(copy: _Copy | None, redis_url: str | None) -> dict[str, str]:
    """Return the values of a copy of another Redis than `redis_url`."""
    if copy is None:
        return {}
    return copy.values if redis_url is None or copy.redis != _address(redis_url) else {}


def _own_copy(path: Path, author: bytes) -> _Copy | None:
    """Return the copy, if the bridge `author` has made it."""
    try:
        copy = _read(path)
    except OSError as error:
        event(_LOG, logging.WARNING, "cannot take over earlier positions", reason=str(error))
        return None
    return copy if copy and copy.author == author.hex() else None


def _read(path: Path) -> _Copy | None:
    """Return the copy, or `None` if it is missing or damaged."""
    with suppress(FileNotFoundError, NotADirectoryError, ValueError, TypeError, AttributeError):
        copy = _Copy(**json.loads(path.read_bytes()))
        if all(isinstance(text, str) for text in (*copy.values.values(), copy.redis, *copy.left)):
            return copy
    return None


def _address(redis_url: str) -> str:
    """Return the part of a URL that selects the server and the database."""
    database = re.search(r"[?&](db=\d+)(&|$)", redis_url)
    return public_url(redis_url) + (f"?{database[1]}" if database else "")
