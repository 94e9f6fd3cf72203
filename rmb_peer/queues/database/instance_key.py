"""Detection of a second gateway where `instance_guard` cannot work, because Redis denies CLIENT.

A starting gateway watches the status that a running one of any release writes every few seconds. If that stays the
same, it writes `keys.INSTANCE` with a higher number. A gateway that was only stalled finds that number, and exits. A
lower number means that Redis was rolled back. The key is not renewed, so it adds no writes to an idle Redis.
"""

import asyncio
import os
from contextlib import suppress
from pathlib import Path
from typing import Any

import orjson

from rmb_peer.queues import keys
from rmb_peer.queues.database.instance_guard import AnotherGateway
from rmb_peer.store.full import Call
from rmb_peer.store.library import AWAY

WATCH_S = 7.0
"""Seconds without a new status after which the previous gateway counts as dead. A live one writes it every five."""

_POLL_S = 0.1
_RELEASE_S_MAX = 1.0


class InstanceKey:
    """One gateway's use of `keys.INSTANCE`. All methods except `release` raise `RedisError` if Redis is unavailable."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self._is_listed = True
        self._seen: list[bytes | None] = [None, None]
        self._own: bytes | None = None

    async def wait_until_free(self, is_listed: bool) -> None:
        """Wait until no other gateway runs, without writing. `is_listed`: this one finds itself in CLIENT LIST.

        Raises:
            AnotherGateway: one is running.
        """
        self._is_listed = is_listed
        clock = asyncio.get_running_loop().time
        first = self._seen = await self._read()
        until_s = clock() + WATCH_S
        while not self._is_free():
            if clock() >= until_s:
                if self._seen == first:
                    return
                raise AnotherGateway("it keeps writing its status")
            await asyncio.sleep(_POLL_S)
            self._seen = await self._read()

    async def take(self) -> None:
        """Record that this gateway uses the database. Call it after `wait_until_free`.

        Raises:
            AnotherGateway: another one has started in between.
        """
        before = self._seen[0]
        if self._is_listed:
            if before is not None:
                await self._call("DEL", keys.INSTANCE)
            return
        seconds, microseconds = await self._call("TIME")
        number = max(int(seconds) * 10**6 + int(microseconds), _number(before) + 1)
        own = orjson.dumps({"number": number, "host": _host(), "pid": os.getpid()})
        condition = ["NX"] if before is None else []
        if await self._read() != self._seen or not await self._call("SET", keys.INSTANCE, own, *condition):
            raise AnotherGateway("it has just started")
        self._own = own

    async def is_replaced(self) -> bool:
        """Return whether another gateway has taken the database since `take`. Write the key again if it was lost."""
        if self._own is None or (stored := await self._call("GET", keys.INSTANCE)) == self._own:
            return False
        if _number(stored) >= _number(self._own):
            return True
        await self._call("SET", keys.INSTANCE, self._own)
        return False

    async def release(self) -> None:
        """Delete the key if it is this gateway's. If that fails, the next start waits for at most `WATCH_S`."""
        with suppress(TimeoutError, *AWAY):
            async with asyncio.timeout(_RELEASE_S_MAX):
                if self._own is not None and await self._call("GET", keys.INSTANCE) == self._own:
                    await self._call("DEL", keys.INSTANCE)

    async def _read(self) -> list[bytes | None]:
        return list(await self._call("MGET", keys.INSTANCE, keys.STATUS_LIVE))

    def _is_free(self) -> bool:
        holder, status = map(_fields, self._seen)
        has_stopped = status.get("state", "stopped") == "stopped"
        if not holder:
            return self._is_listed or has_stopped
        return _has_ended(holder) and (has_stopped or status.get("pid") == holder["pid"])


def _has_ended(holder: dict[str, Any]) -> bool:
    """Return whether the key's holder was a process of this host that no longer exists."""
    if (host := _host()) is None or holder.get("host") != host:
        return False
    try:
        os.kill(holder["pid"], 0)
    except (OSError, KeyError, TypeError, OverflowError) as error:
        return isinstance(error, ProcessLookupError)
    return False


def _host() -> str | None:
    """Return a text that is the same for processes that share their process ids; `None` except on Linux."""
    try:
        return f"{Path('/proc/sys/kernel/random/boot_id').read_text().strip()} {Path('/proc/self/ns/pid').readlink()}"
    except OSError:
        return None


def _fields(raw: bytes | None) -> dict[str, Any]:
    with suppress(ValueError):
        if isinstance(found := orjson.loads(raw or b""), dict):
            return found
    return {}


def _number(raw: bytes | None) -> int:
    return number if isinstance(number := _fields(raw).get("number"), int) else 0
