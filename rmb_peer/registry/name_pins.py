"""Persistent pins of site names: the twin and key that each name had when it was first used.

One table has four kinds of entries:

- `NAME REGISTRY`: `ID ACCOUNT`, the pin.
- `holders:NAME REGISTRY`: `ID ID ...`, the twins that the name has stood for here. A pin whose twin is not among them
  is unconfirmed: it may have been stored only because that twin sent a message.
- `ID REGISTRY`: `NAME`, the name that was last pinned to a twin.
- `rule:NAME REGISTRY`: `ID ACCOUNT`, the accepted holder of a full name in the settings. It is no pin, and only
  serves to report a change.

A second table holds conflicting answers of the registry until the operator accepts them. `known_twins.py` explains
`REGISTRY`.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from typing import NamedTuple

from rmb_peer.protocol.fingerprint import fingerprint
from rmb_peer.protocol.signatures import ACCOUNT_BYTES
from rmb_peer.protocol.site_names import names_a_site
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.errors import RegistryUnavailable, TwinChanged
from rmb_peer.registry.pin_tables import MemoryPinTable, PinTable, storage

ENTRIES_MAX = 300_000
"""Maximum size of the table of pinned names: 100,000 names. New names never evict old ones."""

STORE_S_MAX = 5.0
"""Timeout in seconds for accessing the pinned names."""

_HOLDERS = "holders:"
_RULE = "rule:"


class NamePin(NamedTuple):
    """The twin id and account (public signing key) that a site name stands for."""

    twin_id: int
    account: bytes

    def __str__(self) -> str:
        return f"twin {self.twin_id} (fingerprint {fingerprint(self.account)})"

    def fits(self, twin: Twin) -> bool:
        """Return whether `twin` is the pinned twin, with the pinned key or a successor of it."""
        return self.twin_id == twin.id and twin.descends_from(self.account)


class StoredName(NamedTuple):
    """All that is stored about a site name.

    Attributes:
        pin: the twin and key that the name stands for.
        conflict: the registry's answer that waits to be accepted.
        used_for: the twins that the name has stood for in the settings, or for local callers.
    """

    pin: NamePin | None = None
    conflict: NamePin | None = None
    used_for: frozenset[int] = frozenset()

    @property
    def is_confirmed(self) -> bool:
        """Whether the name is pinned, and the pin is known to come from a use at this site."""
        return self.pin is not None and self.pin.twin_id in self.used_for

    @property
    def holders(self) -> frozenset[int]:
        """Every twin that is known to have or have had the name."""
        return self.used_for.union(one.twin_id for one in (self.pin, self.conflict) if one is not None)


class NamePins:
    """The pinned site names of one registry. A method raises `RegistryUnavailable` if the storage fails."""

    def __init__(
        self,
        pins: PinTable,
        changed: PinTable,
        registries: Sequence[str] = ("",),
        flags: str | None = None,
        *,
        prepare: Callable[[], Awaitable[None]] | None = None,
        excluded: PinTable | None = None,
    ) -> None:
        """Create the store.

        Args:
            pins: the table of trusted names.
            changed: the table of conflicting answers, which the operator may accept.
            registries: the registry's own names; new entries use the first.
            flags: the flags that `rmb-peer twin accept` needs to find the tables; `None` if they are in memory.
            prepare: is awaited before each access, and may complete `registries`.
            excluded: the deleted and suspended twins of all registries (`exclusions.py`).
        """
        self._prepare = prepare
        self._excluded = excluded or MemoryPinTable()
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
        return name if names_a_site(name) else None

    async def stored(self, name: str) -> StoredName:
        """Return all that is stored about a name."""
        pin = await self.pin_of(name)
        used_for = _decode_ids(await self._get(_HOLDERS + name))
        async with self._storage():
            conflict = (await self._changed.get([self._field(name)]))[0]
        return StoredName(pin, _decode(conflict), used_for)

    async def all_stored(self) -> tuple[dict[str, StoredName], dict[int, str]]:
        """Return what is stored about each name, and the name that was last pinned to each twin."""
        async with self._storage():
            found = await self._pins.matching("*")
            conflicts = await self._changed.matching("*")
        entries: dict[str, bytes] = {}
        for registry in reversed(self._registries):
            suffix = f" {registry}"
            entries |= {field.removesuffix(suffix): raw for field, raw in found.items() if field.endswith(suffix)}
        stored = {
            name: StoredName(
                _decode(entries.get(name)),
                _decode(conflicts.get(self._field(name))),
                _decode_ids(entries.get(_HOLDERS + name)),
            )
            for name in filter(names_a_site, {key.removeprefix(_HOLDERS) for key in entries})
        }
        ids = _pinned_ids(stored)
        return stored, {twin_id: name for name, twin_id in ids.items() if entries.get(str(twin_id)) == name.encode()}

    async def read_all(self) -> tuple[dict[str, int], dict[int, str]]:
        """Return the twin id of every pinned name, and the current name of each of these twins."""
        stored, names = await self.all_stored()
        return _pinned_ids(stored), names

    async def registries(self) -> list[str]:
        """Return the names of all registries for which something is stored."""
        async with self._storage():
            return sorted({field.partition(" ")[2] for field in await self._pins.matching("*")})

    async def check(self, name: str, twin: Twin, *, current: bool = True) -> None:
        """Compare a twin with the pin of a name, or pin the name to it on first use. Never call this for a sender.

        `current` says whether the registry lists the twin under this name now.

        Raises:
            TwinChanged: the name is pinned to another twin or key.
        """
        before = await self.stored(name)
        now = NamePin(twin.id, twin.account)
        field = self._field(name)
        if before.pin is not None and not before.pin.fits(twin):
            raise await self.contradicted(name, before.pin, now)
        renamed = current and await self.name_of(twin.id) != name
        async with self._storage():
            if before.pin is None:
                await self._check_room(name)
            if before.pin != now:
                await self._pins.put(field, _encode(now))
            if renamed:
                await self._pins.put(self._field(str(twin.id)), name)
            if current and twin.id not in before.used_for:
                await self._pins.put(_HOLDERS + field, _encode_ids(before.used_for | {twin.id}))
            if current and before.conflict is not None:  # the conflict is gone
                await self._changed.delete(field)

    async def replace(self, name: str, twin: Twin) -> None:
        """Pin a name to its new holder. Deny rules with it go on applying to the former ones."""
        holders = (await self.stored(name)).holders | {twin.id}
        field = self._field(name)
        async with self._storage():
            await self._pins.put(_HOLDERS + field, _encode_ids(holders))
            await self._pins.put(field, _encode(NamePin(twin.id, twin.account)))

    async def drop_conflict(self, name: str) -> None:
        """Delete the answer that waits to be accepted for a name. Its pin stays."""
        async with self._storage():
            await self._changed.delete_many([f"{name} {registry}" for registry in self._registries])

    async def note_holder(self, name: str, twin_id: int) -> None:
        """Store the only twin that is known to have had a name. This does not pin the name."""
        async with self._storage():
            await self._check_room(name)
            await self._pins.put(_HOLDERS + self._field(name), _encode_ids([twin_id]))

    async def holder_in_rule(self, name: str) -> int:
        """Return the accepted holder of a name in a rule; 0 if it has never had one."""
        pin = await self.pin_of(_RULE + name)
        return 0 if pin is None else pin.twin_id

    async def compare_in_rule(self, name: str, holder: NamePin, *, follow: bool) -> int:
        """Return the accepted holder of a name in a rule: the first one, or with `follow` the present one.

        If `holder` is another twin, it is stored for the operator to accept.
        """
        accepted = await self.pin_of(_RULE + name)
        field = self._field(_RULE + name)
        async with self._storage():
            if accepted is None or follow:
                accepted = holder
                await self._pins.put(field, _encode(holder))
            if accepted.twin_id == holder.twin_id:
                await self._changed.delete(field)
            else:
                await self._changed.put(field, _encode(holder))
        return accepted.twin_id

    async def contradicted(self, name: str, pin: NamePin, now: NamePin) -> TwinChanged:
        """Store `now` for the operator to accept, and return the error to raise until then."""
        async with self._storage():
            await self._changed.put(self._field(name), _encode(now))
        return await self.explain(name, pin, now)

    async def explain(self, name: str, pin: NamePin, now: NamePin) -> TwinChanged:
        """Return the error for a stored conflict, which says so if one of the twins is deleted or suspended."""
        async with self._storage():
            before, after = [await self._state_of(one, self._registries[0]) for one in (pin, now)]
        if after is not None:
            return _excluded_claimant(name, now, after)
        if before is None:
            return self.conflict_error(name, pin, now)
        return TwinChanged(
            f"{name} was {pin}, which is {before}, and the registry has given the name to {now}; if that is its "
            f"replacement, {self._how_to_accept(name)}"
        )

    async def _state_of(self, pin: NamePin, registry: str) -> str | None:
        (stored,) = await self._excluded.get([f"{pin.twin_id} {registry}"])
        return None if stored is None else stored.decode(errors="replace").partition(" ")[0]

    def _how_to_accept(self, name: str) -> str:
        return "restart this program" if self._flags is None else f"run `rmb-peer twin accept {name}{self._flags}`"

    def conflict_error(self, name: str, pin: NamePin, now: NamePin) -> TwinChanged:
        """Return the error for a stored conflict. If `now` is the pin itself, the registry did not confirm it."""
        how = self._how_to_accept(name)
        if now == pin:
            return TwinChanged(f"{name} was {pin}, but the registry lists no such site; to keep that twin, {how}")
        return TwinChanged(f"{name} was {pin}, and the registry now says {now}; if that is right, {how}")

    async def accept(self, name: str) -> list[tuple[NamePin | None, NamePin]]:
        """Accept the twin that was rejected or reported for a name, in any registry. Return each old and new holder.

        Raises:
            TwinChanged: that twin is deleted or suspended.
        """
        changes = []
        async with self._storage():
            waiting = await self._changed.matching(f"{name} *") | await self._changed.matching(f"{_RULE}{name} *")
            for field, raw in waiting.items():
                if (now := _decode(raw)) is not None:
                    if state := await self._state_of(now, field.partition(" ")[2]):
                        raise _excluded_claimant(name, now, state)
                    pin, used_for = await self._pins.get([field, _HOLDERS + field])
                    before = StoredName(_decode(pin), now, _decode_ids(used_for))
                    changes.append((before.pin, now))
                    await self._pins.put(_HOLDERS + field, _encode_ids(before.holders))
                    await self._pins.put(field, _encode(now))
                await self._changed.delete(field)
        return list(dict.fromkeys(changes))

    @asynccontextmanager
    async def _storage(self) -> AsyncIterator[None]:
        async with storage("the pinned names", STORE_S_MAX):
            if self._prepare is not None:
                await self._prepare()
            yield

    async def _check_room(self, name: str) -> None:
        if await self._pins.count() >= ENTRIES_MAX:
            raise RegistryUnavailable(f"too many pinned names: add {name} to [names] in the configuration")

    async def _get(self, key: str) -> bytes:
        async with self._storage():
            found = await self._pins.get([f"{key} {registry}" for registry in self._registries])
        return next(filter(None, found), b"")

    def _field(self, key: str) -> str:
        return f"{key} {self._registries[0]}"


def _excluded_claimant(name: str, claimant: NamePin, state: str) -> TwinChanged:
    return TwinChanged(f"{name} was last listed as {claimant}, which is {state}: ask the registry's operator")


def _pinned_ids(stored: dict[str, StoredName]) -> dict[str, int]:
    return {name: one.pin.twin_id for name, one in stored.items() if one.pin is not None}


def _encode_ids(twin_ids: Iterable[int]) -> str:
    return " ".join(map(str, sorted(twin_ids)))


def _decode_ids(raw: bytes | None) -> frozenset[int]:
    return frozenset(int(word) for word in (raw or b"").split() if word.isdigit())


def _encode(pin: NamePin) -> str:
    return f"{pin.twin_id} {pin.account.hex()}"


def _decode(raw: bytes | None) -> NamePin | None:
    try:
        twin_id, account = (raw or b"").decode().split(" ")
        pin = NamePin(int(twin_id), bytes.fromhex(account))
    except ValueError:
        return None
    return pin if len(pin.account) == ACCOUNT_BYTES else None
