"""Reads and writes of large Redis values that avoid blocking other clients for long.

Redis runs one command at a time. A 22 MB argument blocks it for 90 to 160 ms, because it is copied into the script, the
list and the append-only file. A value is therefore written to a string in chunks, copied once into a list
(`parcel.lua`), and then moved by name. This uses a separate connection, so other commands do not queue behind it.
"""

from collections.abc import Callable

from redis import exceptions

from rmb_peer.queues import keys
from rmb_peer.queues.scripts import lua
from rmb_peer.store.address import Command, StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.connection import pack
from rmb_peer.store.errors import StoreCause, store_cause
from rmb_peer.store.script import Script

LARGE_BYTES = 1024 * 1024
"""Size in bytes from which a Redis value counts as large, and is transferred on a separate connection.

A smaller value blocks Redis for a few milliseconds at most.
"""

PIECE_BYTES = 1024 * 1024
"""Bytes of a large value that are written with one Redis command; this blocks Redis for half a millisecond."""

PARCEL_S = 600
"""Seconds until the temporary Redis key of a large value expires, in case the gateway is killed before delivery.

This is far longer than any disk stall.
"""

GONE = "NOPARCEL"
"""Prefix of the error that reports that the temporary Redis key of a large value has disappeared.

Redis may evict keys that have an expiry.
"""


class LargeValues:
    """A dedicated Redis connection that reads large values, and writes them to temporary keys before delivery.

    Its methods do not retry.
    """

    def __init__(self, address: StoreAddress, *, answer_s_max: float, random_bytes: Callable[[int], bytes]) -> None:
        """Create the client without connecting.

        Args:
            address: the Redis server.
            answer_s_max: timeout for a Redis reply.
            random_bytes: generates key names.
        """
        self._store = StoreClient(address, answer_s_max=answer_s_max)
        self._random_bytes = random_bytes
        self._in_pieces = True

    async def fetch(self, name: str, bytes_max: int = keys.ENTRY_BYTES_MAX) -> bytes | None:
        """Read a large value that is stored as the only element of the Redis list `name`; return `None` if there is no
        such list. A value above `bytes_max` is returned shortened.

        Raises:
            exceptions.RedisError: Redis is unavailable or rejects the command.
        """
        try:
            (size_bytes,) = await self._store.answers_of([pack(("MEMORY", "USAGE", name))])
            if isinstance(size_bytes, int) and size_bytes <= bytes_max:
                value = await self._store.call(("LINDEX", name, 0))
            else:  # also if MEMORY is denied. The script's copy blocks Redis for longer
                value = await self._store.run(Script(_ENTRY_AT, (name,)), (0, bytes_max))
        except exceptions.ResponseError as error:
            if store_cause(error) is StoreCause.WRONG_TYPE:  # the key is not a list
                return None
            raise
        return value if isinstance(value, bytes) else None

    async def put(self, value: bytes) -> str:
        """Stage a value as the only element of a new, expiring list, and return the list's key.

        Raises:
            exceptions.RedisError: Redis is unavailable or rejects a command.
        """
        mark = self._random_bytes(16).hex()
        name = keys.PARCEL_PREFIX + mark
        if self._in_pieces:
            self._in_pieces = await self._put_in_pieces(value, mark, name)
        if not self._in_pieces:
            await self._transaction(("RPUSH", name, value), ("EXPIRE", name, PARCEL_S))
        return name

    async def _put_in_pieces(self, value: bytes, mark: str, name: str) -> bool:
        """Put a large `value` into the Redis list `name` without blocking Redis for long.

        The value is written in chunks to a temporary string, whose key ends in `mark`. A script then copies it into the
        list. Return false if Redis's ACL denies the copy.
        """
        text = keys.PARCEL_TEXT_PREFIX + mark
        view = memoryview(value)
        last = (len(value) - 1) // PIECE_BYTES * PIECE_BYTES
        # Write the last chunk first. That allocates the whole string once, and the length then reveals any chunk
        # written after an eviction.
        await self._transaction(("SETRANGE", text, last, bytes(view[last:])), ("EXPIRE", text, PARCEL_S))
        for start in range(0, last, PIECE_BYTES):
            piece = bytes(view[start : start + PIECE_BYTES])
            length = await self._store.call(("SETRANGE", text, start, piece), large=True)
            if length != len(value):
                await self._store.call(("UNLINK", text))
                raise exceptions.ResponseError(f"{GONE} what was written is gone")
        script = Script(_PARCEL, (text, keys.PARCEL_NAME_PREFIX + mark, name))
        pattern = keys.PARCEL_TEXT_PREFIX + "*"
        return bool(await self._store.run(script, (mark, pattern, len(value), PARCEL_S)) == 1)

    async def _transaction(self, *commands: Command) -> None:
        wrapped: list[Command] = [("MULTI",), *commands, ("EXEC",)]
        answers = await self._store.answers_of([pack(command, large=True) for command in wrapped])
        refused = [answer for answer in answers[:-1] if isinstance(answer, exceptions.RedisError)]
        results = answers[-1] if isinstance(answers[-1], list) else [answers[-1]]
        for answer in (*refused, *results):  # the first error is the cause of the abort
            if isinstance(answer, exceptions.RedisError):
                raise answer

    async def close(self) -> None:
        """Close the connection."""
        await self._store.close()


_PARCEL = lua("parcel.lua")
_ENTRY_AT = lua("entry_at.lua")
