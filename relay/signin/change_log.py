"""A counter of changes in Redis with a log of the twins concerned, so that a process reads only what has changed."""

from collections.abc import Iterable
from typing import Any

from rmb_peer.store.lua_folder import LuaFolder

_LOG_CHANGE = LuaFolder("relay/signin")("change_log.lua")


async def log_change(store: Any, counter: str, log: str, twins: Iterable[int], kept: int) -> None:
    """Count a change of `twins`, and keep the last `kept` changes in the log."""
    await store.eval(_LOG_CHANGE, 2, counter, log, " ".join(map(str, twins)), kept)


async def changed_twins(store: Any, log: str, seen: int | None, number: int) -> list[int] | None:
    """Return the twins of the changes after `seen` up to `number`.

    Return `None` if the log lacks a change: it is too old, or was only counted.
    """
    if seen is None:
        return None
    logged = await store.zrangebyscore(log, seen + 1, number)
    if len(logged) != number - seen:
        return None
    return list({int(twin) for entry in logged for twin in entry.split()[1:]})
