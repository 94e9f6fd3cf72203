"""Positions that a bridge left in another store before `--standby`, `--data` or `redis` changed."""

import asyncio
import logging
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from rmb_peer.bridges.core.positions import Position
from rmb_peer.bridges.core.progress import Progress, as_restored
from rmb_peer.bridges.nats.connection import NatsConnection, NatsDenied
from rmb_peer.bridges.nats.lease import STREAM, SUBJECTS, NatsLease
from rmb_peer.bridges.nats.stream import streams_with
from rmb_peer.bridges.state.positions import FILE, SAVED_BY, FilePositions, Positions
from rmb_peer.runtime.logs import event, get_logger

_LOG = get_logger("bridge")


class Former(Protocol):
    """A store that is only read."""

    async def load(self, name: str) -> str | None:
        """Return the value saved under `name`, or `None`."""

    async def load_all(self) -> dict[str, str]:
        """Return all saved values by name."""


class TakingOver:
    """The store `own`, which takes over a value of `former` at its first use, if its own is missing or behind."""

    def __init__(self, own: Positions, former: Former) -> None:
        self._own = own
        self._former = former
        self._compared: set[str] = set()
        self._comparing = asyncio.Lock()
        self._listed: dict[str, str] | None = None

    async def load(self, name: str) -> str | None:
        """Return the value saved under `name`, or `None`."""
        async with self._comparing:
            if name not in self._compared and (text := await self._former.load(name)) is not None:
                await take_over(self._own, name, text)
            self._compared.add(name)
        return await self._own.load(name)

    async def load_all(self) -> dict[str, str]:
        """Return the values of `own`, and those that only `former` has."""
        if self._listed is None:
            self._listed = await self._former.load_all()
        return self._listed | await self._own.load_all()

    async def save(self, name: str, text: str) -> None:
        """Save `text` under `name` in `own`."""
        await self._own.save(name, text)


async def take_over(positions: Positions, name: str, text: str) -> None:
    """Save a former store's value if it adds something. It may be as outdated as a backup, and is marked like one."""
    own = await positions.load(name)
    if own is None or _is_further(text, own):
        await positions.save(name, as_restored(text))


async def follow(file: FilePositions, values: Mapping[str, str]) -> None:
    """Copy another store's `values` to `file`, marked as possibly outdated. A position there does not go back."""
    held = await file.load_all()
    marked = {name: as_restored(text) for name, text in values.items()}
    changed = {name: text for name, text in marked.items() if held.get(name) != text}
    if newer := {name: text for name, text in changed.items() if not _is_further(held.get(name, ""), text)}:
        await file.save_all(newer)


async def mark_outdated(positions: Positions) -> None:
    """Mark the stream positions like those of a backup, so that a bridge reports what it may copy again."""
    for name, text in (await positions.load_all()).items():
        if (marked := as_restored(text)) != text:
            await positions.save(name, marked)


async def is_own(file: FilePositions, author: bytes) -> bool:
    """Return whether the bridge `author` may use a file. Bridges with separate Redis servers can share a directory."""
    return await file.load(SAVED_BY) in (None, author.hex())


async def leave(file: FilePositions, author: bytes) -> None:
    """Prepare the file of the bridge `author` for its return, after it has continued in another store."""
    if await is_own(file, author):
        with suppress(OSError):  # a bridge cannot return to a file that it cannot write
            await mark_outdated(file)


def _is_further(text: str, own_text: str) -> bool:
    """Return whether both are stream positions, and the first has copied more. A rewind raises the generation."""
    with suppress(ValueError, LookupError, AttributeError):
        other, own = map(Progress.from_text, (text, own_text))
        end, own_end = map(_furthest, (other, own))
        return other.generation >= own.generation and (end > own_end or end.time_ns > own_end.time_ns > 0)
    return False


def _furthest(progress: Progress) -> Position:
    ahead = (Position(progress.ahead_incarnation_ns, end - 1, progress.ahead_ns) for end in progress.ahead.bounds[-1:])
    return max([progress.position, *ahead, *(mark.position for mark in progress.coverage.marks)])


def left_in(data: Path) -> FilePositions | None:
    """Return the positions in the directory `data`, if it has readable ones."""
    try:
        return FilePositions(data / FILE) if (data / FILE).exists() else None
    except (OSError, ValueError) as error:
        event(_LOG, logging.WARNING, "cannot take over earlier positions", reason=str(error))
        return None


class LeftInNats:
    """The positions that standby bridges with the key `author` have left in NATS."""

    def __init__(self, connection: NatsConnection, author: bytes) -> None:
        self._connection = connection
        self._lease = NatsLease(connection, author.hex())

    async def load(self, name: str) -> str | None:
        """Return the value saved under `name`, or `None`. Raise an error while NATS is unavailable."""
        return await self._lease.load(name) if await self._open() else None

    async def load_all(self) -> dict[str, str]:
        """Return all values by name. Raise an error while NATS is unavailable."""
        return await self._lease.load_all() if await self._open() else {}

    async def _open(self) -> bool:
        if STREAM not in await streams_with(self._connection, (f"{SUBJECTS}.>",)):
            return False
        try:
            await self._lease.check_readable()
        except NatsDenied as error:  # the stream may serve only other bridges
            event(_LOG, logging.WARNING, "cannot take over earlier positions", reason=str(error))
            return False
        await self._lease.inherit(())
        return True
