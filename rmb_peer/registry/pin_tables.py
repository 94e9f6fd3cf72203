"""Storage backends for pinned keys: Redis hashes, or an SQLite file for programs without Redis."""

import asyncio
import json
import os
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, closing
from fnmatch import fnmatchcase
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.files.git_ignore import make_ignored_directory

if TYPE_CHECKING:
    from rmb_peer.registry.persistent_cache import Call  # imports redis

STORAGE_S_MAX = 5.0
"""Timeout in seconds for one access to the tables."""

_SCAN_COUNT = 1000


@asynccontextmanager
async def storage(what: str, timeout_s: float = STORAGE_S_MAX) -> AsyncIterator[None]:
    """Limit the time of the storage calls in the block, and turn their failures into `RegistryUnavailable`."""
    from redis.exceptions import RedisClusterException, RedisError  # slow to import

    try:
        async with asyncio.timeout(timeout_s):
            yield
    except (RedisError, RedisClusterException, OSError) as error:
        raise RegistryUnavailable(f"cannot access {what}: {str(error) or 'no response'}") from None


class PinTable(Protocol):
    """A persistent string-to-string map that stores pins: the keys first seen for each twin, kept to detect a later
    change.

    Each method raises `RedisError` or `OSError` if storage fails.
    """

    async def get(self, fields: Sequence[str]) -> list[bytes | None]:
        """Return the value stored under each key in `fields`, in order; `None` for a missing key."""
        ...

    async def put(self, field: str, value: str) -> None:
        """Store `value` in this table under the key `field`, replacing any earlier value."""
        ...

    async def put_many(self, values: Mapping[str, str]) -> None:
        """Store several values, in one step if the backend can."""
        for field, value in values.items():
            await self.put(field, value)

    async def delete(self, field: str) -> None:
        """Remove the entry with the key `field` from this table, if it exists."""
        ...

    async def delete_many(self, fields: Sequence[str]) -> None:
        """Remove one or more entries, in one step if the backend can."""
        for field in fields:
            await self.delete(field)

    async def matching(self, pattern: str) -> dict[str, bytes]:
        """Return the entries of this table whose keys match the glob `pattern`."""
        ...

    async def count(self) -> int:
        """Return the number of entries in this table."""
        ...

    async def clear(self) -> None:
        """Remove all entries from this table."""
        ...


class MemoryPinTable(PinTable):
    """A table of pins that lasts until the program ends."""

    def __init__(self) -> None:
        self._entries: dict[str, bytes] = {}

    async def get(self, fields: Sequence[str]) -> list[bytes | None]:
        return [self._entries.get(field) for field in fields]

    async def put(self, field: str, value: str) -> None:
        self._entries[field] = value.encode()

    async def delete(self, field: str) -> None:
        self._entries.pop(field, None)

    async def matching(self, pattern: str) -> dict[str, bytes]:
        return {field: value for field, value in self._entries.items() if fnmatchcase(field, pattern)}

    async def count(self) -> int:
        return len(self._entries)

    async def clear(self) -> None:
        self._entries.clear()


class RedisPinTable(PinTable):
    """A table of pinned twin keys (the keys first seen for each twin), stored in one Redis hash."""

    def __init__(self, call: "Call", key: str) -> None:
        self._call = call
        self._key = key

    async def get(self, fields: Sequence[str]) -> list[bytes | None]:
        return list(await self._call("HMGET", self._key, *fields))

    async def put(self, field: str, value: str) -> None:
        await self.put_many({field: value})

    async def put_many(self, values: Mapping[str, str]) -> None:
        await self._call("HSET", self._key, *(text for pair in values.items() for text in pair))

    async def delete(self, field: str) -> None:
        await self.delete_many([field])

    async def delete_many(self, fields: Sequence[str]) -> None:
        await self._call("HDEL", self._key, *fields)

    async def matching(self, pattern: str) -> dict[str, bytes]:
        fields: dict[bytes, bytes] = {}
        cursor: Any = None
        while cursor not in (0, b"0", "0"):
            cursor, found = await self._call("HSCAN", self._key, cursor or 0, "MATCH", pattern, "COUNT", _SCAN_COUNT)
            # Some Redis clients return a dict, others a flat list.
            fields.update(found if isinstance(found, dict) else zip(found[::2], found[1::2], strict=True))
        return {field.decode(errors="replace"): value for field, value in fields.items()}

    async def count(self) -> int:
        return int(await self._call("HLEN", self._key))

    async def clear(self) -> None:
        await self._call("DEL", self._key)


class FilePinTable(PinTable):
    """A table of pinned twin keys (the keys first seen for each twin), stored in SQLite.

    With SQLite, `twin accept` can approve a changed key while another program is using the table.

    The file is opened for each statement, since a twin is looked up only every few minutes.
    """

    def __init__(self, path: Path, kind: str) -> None:
        """Use the SQLite file at `path`, which is created on first use.

        Several tables of pinned keys can share the file; `kind` is the name that selects the rows of this table.
        """
        self._path = path
        self._kind = kind

    async def get(self, fields: Sequence[str]) -> list[bytes | None]:
        found = [await self._run("SELECT value FROM pins WHERE kind = ? AND field = ?", field) for field in fields]
        return [rows[0][0].encode() if rows else None for rows in found]

    async def put(self, field: str, value: str) -> None:
        await self._run("REPLACE INTO pins VALUES (?, ?, ?)", field, value)

    async def put_many(self, values: Mapping[str, str]) -> None:
        await self._run("REPLACE INTO pins SELECT ?, key, value FROM json_each(?)", json.dumps(dict(values)))

    async def delete(self, field: str) -> None:
        await self._run("DELETE FROM pins WHERE kind = ? AND field = ?", field)

    async def delete_many(self, fields: Sequence[str]) -> None:
        statement = "DELETE FROM pins WHERE kind = ? AND field IN (SELECT value FROM json_each(?))"
        await self._run(statement, json.dumps(list(fields)))

    async def matching(self, pattern: str) -> dict[str, bytes]:
        rows = await self._run("SELECT field, value FROM pins WHERE kind = ? AND field GLOB ?", pattern)
        return {field: value.encode() for field, value in rows}

    async def count(self) -> int:
        return int((await self._run("SELECT count(*) FROM pins WHERE kind = ?"))[0][0])

    async def clear(self) -> None:
        await self._run("DELETE FROM pins WHERE kind = ?")

    async def _run(self, statement: str, *values: str) -> list[Any]:
        return await asyncio.to_thread(self._execute, statement, (self._kind, *values))

    def _execute(self, statement: str, values: Sequence[str]) -> list[Any]:
        import sqlite3

        make_ignored_directory(self._path.parent)
        if not self._path.exists():  # closing a file that is in use would drop the locks of this process
            os.close(os.open(self._path, os.O_CREAT, 0o600))
        try:
            with closing(sqlite3.connect(self._path, isolation_level=None)) as file:
                file.execute(
                    "CREATE TABLE IF NOT EXISTS pins (kind TEXT, field TEXT, value TEXT, PRIMARY KEY (kind, field))"
                )
                return file.execute(statement, values).fetchall()
        except sqlite3.Error as error:
            raise OSError(f"{self._path}: {error}") from None
