"""Persistent pins of site names: the twin and key that each name had when it was first used.

One table has an entry per name (`NAME REGISTRY`: `ID ACCOUNT`) and one per named twin (`ID REGISTRY`: `NAME`). A second
holds conflicting answers of the registry until the operator accepts them. `known_twins.py` explains `REGISTRY`.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import NamedTuple

from rmb_peer.protocol.fingerprint import fingerprint
from rmb_peer.protocol.signatures import ACCOUNT_BYTES
from rmb_peer.protocol.site_names import is_site_name
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.errors import RegistryUnavailable, TwinChanged
from rmb_peer.registry.pin_tables import MemoryPinTable, PinTable

ENTRIES_MAX = 200_000
"""Maximum size of the table of pinned names: 100,000 names. New names never evict old ones."""

STORE_S_MAX = 5.0
"""Timeout in seconds for accessing the pinned names."""


class NamePin(NamedTuple):
    """The twin id and account (public signing key) that a site name stands for."""

    twin_id: int
    account: bytes

    def __str__(self) -> str:
        return f"twin {self.twin_id} (fingerprint {fingerprint(self.account)})"


class NamePins:
    """The pinned site names of one registry. A method raises `RegistryUnavailable` if the storage fails."""

    def __init__(
        self, pins: PinTable, changed: PinTable, registries: Sequence[str] = ("",), flags: str | None = None
    ) -> None:
        """Create the store.

        Args:
            pins: the table of trusted names.
            changed: the table of conflicting answers, which the operator may accept.
            registries: the registry's own names; new entries use the first.
            flags: the flags that `rmb-peer twin accept` needs to find the tables; `None` if they are in memory.
        """
        self._pins = pins
        self._changed = changed
        self._registries = registries
        self._flags = flags

    @classmethod
    def in_memory(cls) -> "NamePins":
        """Return a store whose pins last until the program ends."""
        return cls(MemoryPinTable(), MemoryPinTable())

    async def pin_of(self, name: str) -> NamePin | None:
        """Return the twin and key to which a name is pinned, if any."""
        return _decode(await self._get(name))

    async def name_of(self, twin_id: int) -> str | None:
        """Return the name that was last verified for a twin, if any. It may have been pinned to another twin since."""
        name = (await self._get(str(twin_id))).decode(errors="replace")
        return name if is_site_name(name) else None

    async def read_all(self) -> tuple[dict[str, int], dict[int, str]]:
        """Return the twin id of every pinned name, and the current name of each of these twins."""
        async with _storage():
            found = await self._pins.matching("*")
        entries: dict[str, bytes] = {}
        for registry in reversed(self._registries):
            suffix = f" {registry}"
            entries |= {field.removesuffix(suffix): raw for field, raw in found.items() if field.endswith(suffix)}
        ids = {name: pin.twin_id for name, raw in entries.items() if is_site_name(name) and (pin := _decode(raw))}
        return ids, {twin_id: name for name, twin_id in ids.items() if entries.get(str(twin_id)) == name.encode()}

    async def check(self, name: str, twin: Twin, *, current: bool = True) -> None:
        """Compare a twin with the pin of a name, or pin the name to it on first use.

        `current` says whether the registry lists the twin under this name now.

        Raises:
            TwinChanged: the name is pinned to another twin or key.
        """
        before, now, field = await self.pin_of(name), NamePin(twin.id, twin.account), self._field(name)
        if before is not None and not (before.twin_id == twin.id and twin.descends_from(before.account)):
            async with _storage():
                await self._changed.put(field, _encode(now))
            how = "restart this program" if self._flags is None else f"run `rmb-peer twin accept {name}{self._flags}`"
            raise TwinChanged(f"{name} was {before}, and the registry now says {now}; if that is right, {how}")
        renamed = current and await self.name_of(twin.id) != name
        async with _storage():
            if before is None and await self._pins.count() >= ENTRIES_MAX:
                raise RegistryUnavailable(f"too many pinned names: add {name} to [names] in the configuration")
            if before != now:
                await self._pins.put(field, _encode(now))
            if renamed:
                await self._pins.put(self._field(str(twin.id)), name)
            if current and (await self._changed.get([field]))[0] is not None:  # the conflict is gone
                await self._changed.delete(field)

    async def accept(self, name: str) -> list[tuple[NamePin | None, NamePin]]:
        """Pin a name to the twin that was rejected for it, in any registry. Return each old and new pin."""
        changes = []
        async with _storage():
            for field, raw in (await self._changed.matching(f"{name} *")).items():
                if (now := _decode(raw)) is not None:
                    changes.append((_decode((await self._pins.get([field]))[0]), now))
                    await self._pins.put(field, _encode(now))
                await self._changed.delete(field)
        return changes

    async def _get(self, key: str) -> bytes:
        async with _storage():
            found = await self._pins.get([f"{key} {registry}" for registry in self._registries])
        return next(filter(None, found), b"")

    def _field(self, key: str) -> str:
        return f"{key} {self._registries[0]}"


@asynccontextmanager
async def _storage() -> AsyncIterator[None]:
    """Limit the time of the storage calls in the block, and turn their failures into `RegistryUnavailable`."""
    from redis.exceptions import RedisError  # slow to import

    try:
        async with asyncio.timeout(STORE_S_MAX):
            yield
    except (RedisError, OSError) as error:
        raise RegistryUnavailable(f"cannot access the pinned names: {str(error) or 'no response'}") from None


def _encode(pin: NamePin) -> str:
    return f"{pin.twin_id} {pin.account.hex()}"


def _decode(raw: bytes | None) -> NamePin | None:
    try:
        twin_id, account = (raw or b"").decode().split(" ")
        pin = NamePin(int(twin_id), bytes.fromhex(account))
    except ValueError:
        return None
    return pin if len(pin.account) == ACCOUNT_BYTES else None
