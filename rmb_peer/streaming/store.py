"""The Redis state of streams. Every call is retried until Redis has run it."""

import hashlib
import logging
from collections.abc import Collection, Sequence
from enum import IntEnum
from typing import Literal

import orjson

from rmb_peer.protocol.address import Address
from rmb_peer.protocol.credit import Credit
from rmb_peer.protocol.delimited import delimited
from rmb_peer.queues import keys
from rmb_peer.queues.base import PendingRequest
from rmb_peer.queues.codec.stream_credit import credit_json
from rmb_peer.queues.database.retrying_store import RetryingStore
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.address import Command, StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.lua_folder import LuaFolder
from rmb_peer.store.script import Script
from rmb_peer.streaming.core.receiving import Batch
from rmb_peer.streaming.core.sending import Position, Saved

CREDIT_LIST_S = 600
"""Seconds until a credit list expires, counted from its latest entry."""

_LOG = get_logger("gateway")


class NotPushed(IntEnum):
    """The reasons for which `push.lua` pushes nothing."""

    REQUEST_ENDED = -1
    CALLER_GONE = -2
    POSITION_LOST = -3
    NOT_A_LIST = -4


def stream_id(caller: Address, uid: str) -> str:
    """Return the id of a stream at the service's gateway. It is a hash, because the caller chooses uid and session."""
    return hashlib.blake2b(delimited(str(caller), uid), digest_size=16).hexdigest()


def request_mark(stream: str) -> str:
    """Return the deduplication key of a request with `stream`. It also proves that the caller accepts parts.

    `deliver.lua` stores the name of the request's list in it.
    """
    return f"stream:{stream}"


class StreamStore:
    """A Redis connection of its own for streams, so that their parts do not delay other messages.

    It also writes while Redis is full, because the credit limits each stream.
    """

    def __init__(self, address: StoreAddress) -> None:
        self._client = StoreClient(address)
        self._redis = RetryingStore(self._client)
        lua = LuaFolder("rmb_peer/streaming")
        self._push = Script(
            lua("push.lua"),
            (keys.DEADLINES, keys.STREAMS_RECEIVED),
            (keys.BACKLOG_PREFIX, keys.CALLER_GONE, keys.UNREAD_ERROR_S),
        )
        self._save = Script(
            lua("save.lua"),
            (keys.STREAMS_SENT, keys.STREAM_COMMANDS),
            (CREDIT_LIST_S,),
        )

    async def close(self) -> None:
        """Close the connection."""
        await self._client.close()

    async def accepts_value(self, size_bytes: int) -> bool:
        """Return whether Redis accepts an entry of this size."""
        return await self._redis.accepts_value(size_bytes)

    async def push(
        self,
        request: PendingRequest,
        batch: Batch,
        values: Sequence[bytes],
        deadline_s: int,
        mode: Literal["more", "last", "replace"],
    ) -> int:
        """Push the JSON `values` of a batch to the request's reply list; return its length or a `NotPushed` value."""
        arguments: Command = (request.uid, request.reply_to, batch.first, batch.total_bytes, deadline_s, mode)
        return int(await self._redis.run(self._push, (*arguments, *values), bool(values)))

    async def received(self) -> dict[str, tuple[int, int]]:
        """Return, by uid, the number of parts and bytes stored so far for each open stream of a local caller."""
        found = {}
        for uid, value in await self._fields(keys.STREAMS_RECEIVED):
            try:
                parts, size_bytes = map(int, value.split())
                found[uid.decode()] = parts, size_bytes
            except ValueError:
                await self._drop_damaged(keys.STREAMS_RECEIVED, uid)
        return found

    async def forget_received(self, uid: str) -> None:
        """Delete the position of a stream whose request no longer exists."""
        await self._redis.call(("HDEL", keys.STREAMS_RECEIVED, uid))

    async def was_requested(self, stream: str) -> bool:
        """Return whether an unexpired request has asked for this stream."""
        return await self.requested_command(stream) is not None

    async def requested_command(self, stream: str) -> str | None:
        """Return the command of the unexpired request for this stream, if any; empty if its mark names none."""
        name: bytes | None = await self._redis.call(("GET", keys.SEEN_PREFIX + request_mark(stream)))
        return None if name is None else name.decode(errors="replace").removeprefix(keys.COMMAND_PREFIX)

    async def save_sent(self, stream: str, caller: Address, uid: str, saved: Saved, *, command: str = "") -> None:
        """Store the state of a local service's stream, and put its credit on the credit list."""
        state = orjson.dumps([str(caller), uid, tuple(saved.acknowledged), tuple(saved.credit), saved.timeout_s])
        entry = credit_json(saved.credit)
        await self._redis.run(self._save, (stream, state, keys.CREDIT_PREFIX + stream, entry, command))

    async def forget_sent(self, stream: str, credit: Credit) -> None:
        """Delete the state of a local service's stream. If it has failed, its credit list keeps the error."""
        entry = b"" if credit.error is None else credit_json(credit)
        await self._redis.run(self._save, (stream, b"", keys.CREDIT_PREFIX + stream, entry, ""))

    async def sent(self) -> list[tuple[Address, str, Saved]]:
        """Return the caller, uid and state of each open stream of a local service."""
        found = []
        for stream, value in await self._fields(keys.STREAMS_SENT):
            try:
                caller, uid, (parts, size_bytes, entry, checksum), (*limits, error), timeout_s = orjson.loads(value)
                credit = Credit(int(limits[0]), int(limits[1]), error and (int(error[0]), str(error[1])))
                position = Position(int(parts), int(size_bytes), (int(entry[0]), int(entry[1])), checksum)
                found.append((Address.parse(str(caller)), str(uid), Saved(position, credit, int(timeout_s))))
            except (ValueError, TypeError, LookupError):
                await self._drop_damaged(keys.STREAMS_SENT, stream)
        return found

    async def commands(self, streams: Collection[str]) -> dict[str, str]:
        """Return the stored commands of the open `streams`, by id. Those of other streams are deleted."""
        found = {}
        for field, command in await self._fields(keys.STREAM_COMMANDS):
            if (stream := field.decode(errors="replace")) in streams:
                found[stream] = command.decode(errors="replace")
            else:
                await self._redis.call(("HDEL", keys.STREAM_COMMANDS, field))
        return found

    async def _fields(self, key: str) -> list[tuple[bytes, bytes]]:
        flat = await self._redis.call(("HGETALL", key))
        return list(zip(flat[::2], flat[1::2], strict=True))

    async def _drop_damaged(self, key: str, field: bytes) -> None:
        event(_LOG, logging.ERROR, "dropped the damaged state of a stream", key=key, stream=field[:64].hex())
        await self._redis.call(("HDEL", key, field))
