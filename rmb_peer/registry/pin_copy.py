"""A gateway's copy in memory of its pins and its directory, which it writes back if Redis loses data."""

import asyncio
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.known_twins import KNOWN_TWINS, KnownTwins
from rmb_peer.registry.pin_tables import PinTable, RedisPinTable, storage

if TYPE_CHECKING:
    from rmb_peer.registry.persistent_cache import Call

REFRESH_S = 2.0
"""Seconds between two checks for pins that another gateway has written back."""

OnWrite = Callable[[str], None]
"""Gets the Redis key of a table that this process has changed."""


class PinCopy:
    """All entries that this process has read or written. Reads still go to Redis, which other programs change too."""

    def __init__(self) -> None:
        self._tables: dict[str, dict[str, bytes]] = {}

    async def open(self, call: "Call", on_write: OnWrite | None) -> KnownTwins:
        """Return the pins in Redis. All pinned keys are read now; a gateway loads its other tables as it starts.

        `on_write` is `None` if the pins have no file.
        """
        table = partial(self._table, on_write=on_write)
        with suppress(RegistryUnavailable):  # the next step that needs the pins reports it
            async with storage("the pinned keys"):
                await table(call, KNOWN_TWINS).matching("*")
        return KnownTwins.in_redis(call, table)

    async def follow(self, call: "Call") -> None:
        """Copy the pins that appear in Redis, until cancelled.

        After a loss of data, the former active gateway may write its pins back only after this one has started. The
        directory and the cached records are left out, because they come from the registry again.
        """
        while True:
            await asyncio.sleep(REFRESH_S)
            for key in [key for key in self._tables if not key.endswith((":directory", ":cached"))]:
                with suppress(RegistryUnavailable):  # the outage is logged elsewhere
                    async with storage("the pinned keys"):
                        await _CopiedTable(call, key, self._tables[key], None).copy_missing()

    def commands(self) -> Iterator[tuple[str, str, str, bytes]]:
        """Yield the Redis commands that write the copy back.

        A pin in Redis stays, because the operator may have accepted it. The directory is overwritten, because older
        entries would not fit the position that is stored next.
        """
        for key, seen in self._tables.items():
            name = "HSET" if key.endswith(":directory") else "HSETNX"
            yield from ((name, key, field, seen[field]) for field in list(seen) if field in seen)

    def _table(self, call: "Call", key: str, on_write: OnWrite | None) -> PinTable:
        if key.endswith(":changed"):  # `twin accept` ends conflicts, and the next lookup finds a lost one again
            return RedisPinTable(call, key)
        return _CopiedTable(call, key, self._tables.setdefault(key, {}), on_write)


class _CopiedTable(RedisPinTable):
    def __init__(self, call: "Call", key: str, seen: dict[str, bytes], on_write: OnWrite | None) -> None:
        super().__init__(call, key)
        self._seen = seen
        self._on_write = on_write

    async def get(self, fields: Sequence[str]) -> list[bytes | None]:
        found = await super().get(fields)
        self._seen.update((field, value) for field, value in zip(fields, found, strict=True) if value is not None)
        return found

    async def matching(self, pattern: str) -> dict[str, bytes]:
        self._seen.update(found := await super().matching(pattern))
        return found

    async def copy_missing(self) -> None:
        if await self.count() != len(self._seen):
            for field, value in (await super().matching("*")).items():
                self._seen.setdefault(field, value)  # this process may have written a newer value meanwhile

    async def put_many(self, values: Mapping[str, str]) -> None:
        for field, value in values.items():
            self._seen.pop(field, None)  # keeps the order of writing: a position follows its entries
            self._seen[field] = value.encode()
        await super().put_many(values)
        if self._on_write is not None:
            self._on_write(self._key)

    async def delete_many(self, fields: Sequence[str]) -> None:
        for field in fields:
            self._seen.pop(field, None)
        await super().delete_many(fields)
        if self._on_write is not None:
            self._on_write(self._key)
