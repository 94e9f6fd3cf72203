"""What a relay knows about its link with each partner. It is in Redis, for any process."""

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from typing import Any

import orjson

from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from rmb_peer.store.heartbeats import TimedFields

CONTACT_S_MAX = 45.0
"""Seconds without contact after which a link no longer counts as current. A follower has contact every 20 s."""

LISTED_MAX = 100
"""Maximum number of ids in each list of a `LinkState`."""

OTHER_PARTNERSHIP = "its extract is for another partnership with this network, not for the present partnership"
"""The `LinkState.error` while the partner states an active partnership that began with another invitation."""

_ROUTINE = ("relay", "contact_s", "current_s", "asked_s")
"""The attributes that change with each contact."""


@dataclass(frozen=True, slots=True)
class LinkState:
    """How far this relay has followed a partner. Times are Unix seconds, and 0 means never.

    Attributes:
        contact_s: when a relay of the partner last sent its extract.
        current_s: when this relay was last known to have the whole extract.
        relay: the name of the relay that was asked last.
        error: why the last attempt failed; empty if it succeeded. Untrusted text.
        problems: what else of the extract is not used, such as a relay at a forbidden address. Untrusted text.
        not_imported: the partner's sites whose ids are or were in use here. The partner must invite them again.
        over_limit: the partner's sites that exceed `SHARED_MAX`.
        not_imported_there: own sites whose ids are or were in use at the partner, as it reports.
        not_exported: the number of own sites that a share covers, but that exceed `SHARED_MAX`. Only the primary knows.
        asked_s: when a relay of the partner last asked this relay for its extract.
        asks_every_s: the longest pause between such requests if the partner can reach this relay; 0 if unknown.
        since_s: since when the partner has been in contact, and so has had the chance to ask.
        throttled_in, throttled_out: when this relay's, and the partner's, `--partner-rate` was last reached, and its
            value.
    """

    contact_s: float = 0.0
    current_s: float = 0.0
    relay: str = ""
    error: str = ""
    problems: list[str] = field(default_factory=list)
    not_imported: list[int] = field(default_factory=list)
    over_limit: list[int] = field(default_factory=list)
    not_imported_there: list[int] = field(default_factory=list)
    not_exported: int = 0
    asked_s: float = 0.0
    asks_every_s: float = 0.0
    since_s: float = 0.0
    throttled_in: Sequence[float] = (0, 0)
    throttled_out: Sequence[float] = (0, 0)

    def is_current(self, now_s: float) -> bool:
        """Return whether this relay has the partner's whole extract."""
        return not self.error and self.current_s >= self.contact_s > now_s - CONTACT_S_MAX


class LinkStates:
    """Reads and writes the `LinkState` of each partner. Any method may raise `RegistryUnavailable`."""

    def __init__(self, redis: Store) -> None:
        self._redis: Any = redis
        self._fields = TimedFields(self._redis.execute_command, keys.PARTNER_LINKS)

    async def read(self) -> dict[bytes, LinkState]:
        """Return the states by the partner's key. A new partner may be missing, and a former one may remain."""
        parts: dict[bytes, dict[str, Any]] = {}
        for name, value in (await answer_of(self._redis.hgetall(keys.PARTNER_LINKS))).items():
            with suppress(ValueError, TypeError):
                known = {one: part for one, part in orjson.loads(value).items() if one in LinkState.__slots__}
                parts.setdefault(bytes.fromhex(name.decode().partition(":")[0]), {}).update(known)
        complete_s = await answer_of(self._fields.complete_since_s()) if parts else 0.0
        for fields in parts.values():
            if 0 < fields.get("asked_s", 0) < complete_s:  # later requests may be missing
                fields["since_s"] = max(fields.get("since_s", 0), complete_s)
        return {key: LinkState(**fields) for key, fields in parts.items()}

    async def save(self, key: bytes, state: LinkState) -> None:
        """Store what the follower knows: all but the attributes that other processes may write."""
        fields = asdict(state)
        del fields["not_imported_there"], fields["not_exported"], fields["asked_s"]
        del fields["throttled_in"], fields["throttled_out"]
        await self._set(key.hex(), fields)

    async def set_not_imported_there(self, key: bytes, twin_ids: Collection[int]) -> None:
        """Store `LinkState.not_imported_there`."""
        await self._set(f"{key.hex()}:there", {"not_imported_there": sorted(twin_ids)[:LISTED_MAX]})

    async def set_not_exported(self, key: bytes, count: int) -> None:
        """Store `LinkState.not_exported`."""
        await self._set(f"{key.hex()}:exports", {"not_exported": count})

    async def set_asked(self, key: bytes, now_s: float) -> None:
        """Store `LinkState.asked_s`."""
        await self._set(f"{key.hex()}:asked", {"asked_s": now_s})

    async def set_throttled(self, key: bytes, direction: str, now_s: float, per_s: int) -> None:
        """Store `LinkState.throttled_in` or `throttled_out`."""
        await self._set(f"{key.hex()}:{direction}", {f"throttled_{direction}": (now_s, per_s)})

    async def _set(self, name: str, fields: dict[str, Any]) -> None:
        content = {one: bool(value) if one in _ROUTINE else value for one, value in fields.items()}
        await answer_of(self._fields.set(name, orjson.dumps(fields), content))
