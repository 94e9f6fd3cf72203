"""Heartbeats that stay out of Redis's append-only file, so that an idle server does not wear out flash memory.

A write is *saved* if it goes to that file. A restarted Redis has only the saved writes, so each kind of heartbeat has a
rule for what it must save. All are saved if the server has replicas, is older than Redis 7, or denies INFO.
"""

import time

from rmb_peer.store.full import Call
from rmb_peer.store.scripts import lua

FILE_END = lua("file_end.lua")
"""Lua script that tells a writer where the file ends after its saved write."""

RESTORED_S = 50 * 365 * 86_400
"""A key with a longer time to live was kept by a `Renewal`, and has not been renewed since Redis restarted."""

SAVE_EVERY_S = 900.0
"""Seconds after which a value is saved although only its times have changed."""

_RENEW = lua("renew.lua", RESTORED_MS=RESTORED_S * 1000, KEPT_MS=str(2 * RESTORED_S * 1000))

_SET_FIELD = lua("set_field.lua")
_UPTIME = lua("uptime.lua")


class Renewal:
    """Extends the life of a key, so that it also survives a restart of Redis, without saving each extension.

    The file gets a distant expiry instead: once, and again if the file was rewritten or another client has changed the
    key. Redis saves the deletion of a key that expires. A process that waits for the key to expire must shorten a time
    to live above `RESTORED_S`, because the owner may have died together with Redis.
    """

    def __init__(self, call: Call, key: str | bytes, life_s: float) -> None:
        self._call = call
        self._key = key
        self._life_ms = int(life_s * 1000)
        self._stamp = b""

    async def renew(self, value: str | bytes) -> bool:
        """Extend the key's life if it holds `value`, and return whether it does. Otherwise shorten too long a life."""
        stamp = await self._call("EVAL", _RENEW, 1, self._key, value, self._life_ms, self._stamp)
        self._stamp = stamp or b""
        return stamp is not None


class TimedFields:
    """Writes the fields of a hash whose values contain times, such as that of the last contact.

    After a restart of Redis, these times can be `SAVE_EVERY_S` too old until the next write.
    """

    def __init__(self, call: Call, key: str) -> None:
        self._call = call
        self._key = key
        self._saved: dict[str, tuple[object, float]] = {}
        self._began_s = time.monotonic()

    async def complete_since_s(self) -> float:
        """Return the Unix time before which writes may be missing, because Redis started then; 0 if it saves all."""
        up_s = await self._call("EVAL", _UPTIME, 1, self._key)
        return 0.0 if up_s is None else time.time() - int(up_s)

    async def set(self, field: str, value: bytes | str, content: object) -> None:
        """Write a field. `content` stands for the value without its times: each change of it is saved."""
        saved = content, (time.monotonic() - self._began_s) // SAVE_EVERY_S
        if self._saved.pop(field, None) == saved:
            await self._call("EVAL", _SET_FIELD, 1, self._key, field, value)
        else:
            await self._call("HSET", self._key, field, value)
        self._saved[field] = saved
