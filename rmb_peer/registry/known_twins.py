"""Persistent key pinning (trust on first use), like `known_hosts` in ssh.

One table (`pin_tables.py`) holds the account and latest version of each twin that was looked up. A second holds records
that contradict their pin, until the operator accepts them (`rmb-peer twin accept`). A third holds signed records, for a
registry that is restored from a backup (`newer_records.py`).

Twin ids are meaningful only within one registry, so each entry is scoped by a name that the operator chose: the
registry's host, or the relays used for discovery. An advertised URL is not used, or a relay could reset the pins by
advertising another registry. `scope.py` keeps these names when an address is replaced.
"""

import asyncio
import json
import logging
import shlex
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.signatures import ACCOUNT_BYTES
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.registry.chain_memory import ChainMemory
from rmb_peer.registry.errors import RegistryUnavailable, TwinChanged
from rmb_peer.registry.name_pins import NamePins
from rmb_peer.registry.pin_tables import FilePinTable, MemoryPinTable, PinTable, RedisPinTable, storage
from rmb_peer.registry.pins import Pin, another_account
from rmb_peer.registry.scope import Scope, ScopedTable
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store import exceptions

if TYPE_CHECKING:
    from rmb_peer.registry.persistent_cache import Call
    from rmb_peer.store.fence import Fence

KNOWN_TWINS = "rmb:known-twins"
"""Key of the Redis hash with the pinned account and record version of each twin.

More hashes add a suffix to this key. `:changed` holds changes that await the operator's acceptance, and `:records`
holds signed records. `:names` and `:names:changed` hold site names (`name_pins.py`). `:aliases`, `:excluded`,
`:cached` and `:directory` are described by `MoreTables`.
"""

FILE = "known-twins.db"
"""The name of the SQLite file that stores the key first seen for each twin (its pin).

It is in the data directory of a program without Redis.
"""

KNOWN_MAX = 100_000
"""Maximum number of twins whose public key is stored at first use (pinned); about 15 MB.

Anyone can create twins, so new twins never evict old twins. The keys of twins beyond the limit are remembered only
until a restart.
"""

RECORDS_MAX = 10_000
"""Maximum number of signed twin records kept to repair a registry that is restored from an older backup.

Each is typically under 1 kB, and at most 8 kB.
"""

STORE_S_MAX = 5.0
"""Timeout in seconds for accessing the stored pins, the keys first seen for each twin.

A lookup that cannot read the twin's pin fails, rather than trusting the registry.
"""

_LOG = get_logger("registry")


@dataclass(frozen=True, slots=True)
class Change:
    """A change of a twin's pinned account or record version that the operator has accepted.

    Attributes:
        before: the old pin, if any.
        now: the new pin, from the registry's record.
    """

    before: Pin | None
    now: Pin


class MoreTables(NamedTuple):
    """The tables that are stored beside the pins.

    Attributes:
        aliases: the earlier names of each registry (`scope.py`).
        excluded: the deleted and suspended twins (`exclusions.py`).
        cached: the records with which a bridge starts during a registry outage.
        directory: the copy of a named network's directory (`network/stored.py`).
    """

    aliases: PinTable
    excluded: PinTable
    cached: PinTable
    directory: PinTable


class KnownTwins:
    """A persistent store of the pins for one registry's twins. Later lookups are checked against them.

    A pin holds the key first seen for a twin, and its latest record version. Pins are read on demand.
    """

    def __init__(
        self,
        pins: PinTable,
        changed: PinTable,
        names: Sequence[str] = (),
        flags: str = "",
        records: PinTable | None = None,
        sites: Sequence[PinTable] = (),
        *,
        more: MoreTables | None = None,
    ) -> None:
        """Create a store of pins, each a twin's trusted key and record version; see `in_redis` and `in_folder`.

        Args:
            pins: the table of trusted keys and versions.
            changed: the table of conflicting values that the registry served, which the operator may accept.
            names: the registry's names; new entries use the first.
            flags: the command-line flags that `rmb-peer twin accept` needs to find these tables.
            records: the table of each twin's latest signed record; `None` to store none.
            sites: the tables of pinned and of conflicting site names; by default they are in memory.
            more: further tables; by default they are in memory.
        """
        self._pins = pins
        self._changed = changed
        self._more = more or MoreTables(*(MemoryPinTable() for _ in MoreTables._fields))
        self._scope = Scope(self._more.aliases, names)
        self._names = self._scope.names
        self._flags = flags
        self._records = records
        self._sites = sites or (MemoryPinTable(), MemoryPinTable())
        self._contradicted: set[int] = set()
        self._warned = False

    @classmethod
    def in_redis(cls, call: "Call", table: Callable[["Call", str], PinTable] = RedisPinTable) -> "KnownTwins":
        """Return a store of trusted twin keys that is kept in a gateway's Redis; `call` sends one Redis command."""
        pins, changed, records = (table(call, KNOWN_TWINS + end) for end in ("", ":changed", ":records"))
        sites = [table(call, KNOWN_TWINS + end) for end in (":names", ":names:changed")]
        more = MoreTables(*(table(call, f"{KNOWN_TWINS}:{kind}") for kind in MoreTables._fields))
        return cls(pins, changed, records=records, sites=sites, more=more)

    @classmethod
    def in_folder(cls, folder: Path) -> "KnownTwins":
        """Return a store of trusted twin keys in an SQLite file in `folder`, for programs without Redis."""
        folder = folder.absolute()
        pins, changed, records = (FilePinTable(folder / FILE, kind) for kind in ("known", "changed", "records"))
        sites = [FilePinTable(folder / FILE, kind) for kind in ("names", "names-changed")]
        more = MoreTables(*(FilePinTable(folder / FILE, kind) for kind in MoreTables._fields))
        flags = f" --data {shlex.quote(str(folder))}"
        return cls(pins, changed, flags=flags, records=records, sites=sites, more=more)

    def under(self, names: Sequence[str]) -> "KnownTwins":
        """Return a view of these stored twin keys that is limited to one registry, which is known by any of `names`."""
        view = KnownTwins(self._pins, self._changed, names, self._flags, self._records, self._sites, more=self._more)
        view._contradicted = self._contradicted  # a discovered registry has two views
        return view

    def name_pins(self) -> NamePins:
        """Return the pinned site names, which are stored beside the pinned keys."""
        pins, changed = self._sites
        return NamePins(pins, changed, self._names, self._flags, prepare=self._scope.load, excluded=self._more.excluded)

    def excluded_table(self) -> PinTable:
        """Return the table of this registry's deleted and suspended twins."""
        return ScopedTable(self._more.excluded, self._scope)

    def cached_table(self) -> PinTable:
        """Return the table of this registry's cached records."""
        return ScopedTable(self._more.cached, self._scope)

    def directory_table(self) -> PinTable:
        """Return the table of the directories of named networks. Its fields name their network."""
        return self._more.directory

    def chain_memory(self) -> ChainMemory:
        """Return the stored identity of this registry, if it is a chain."""
        return ChainMemory(self._more.aliases, self._scope)

    async def check_address(self, *, quiet: bool = False) -> str | None:
        """Return a warning if keys were pinned only for other addresses, and log it unless `quiet`.

        Call it before the first lookup.
        """
        level = logging.DEBUG if quiet else logging.WARNING
        try:
            async with storage("the pinned keys"):
                others = await self._scope.unrelated(self._pins)
        except RegistryUnavailable as error:
            event(_LOG, level, "cannot compare the registry's address with the pins", reason=error.detail)
            return None
        if not others:
            return None
        problem = f"keys and names that were pinned for {', '.join(others)} are not checked at {self._names[0]}"
        advice = f"compare the sites' fingerprints, then run `rmb-peer twin accept --new-address{self._flags}`"
        event(_LOG, level, "the pins have started again at a new address", reason=problem, advice=advice)
        return problem

    def advice(self, twin_id: int) -> str:
        """Return a hint for the error that a twin's key or record version conflicts with the stored values.

        The hint gives the `rmb-peer twin accept` command with which the operator can trust the new values.
        """
        return f"if that is right, accept it with `rmb-peer twin accept {twin_id}{self._flags}`"

    async def check_account(self, twin: Twin) -> None:
        """Compare a twin's public signing key (account) with the stored key, or store it on first use.

        This is for registries whose records have no signature or version.

        Raises:
            TwinChanged: the account differs from the stored account.
            RegistryUnavailable: the stored accounts cannot be read.
        """
        before = (await self.read([twin.id])).get(twin.id)
        if before is not None and before.account != twin.account:
            await self.contradicted(twin)
            reason = f"twin {twin.id} {another_account(before, twin)}; {self.advice(twin.id)}"
            event(_LOG, logging.ERROR, "the registry's answer is refused", registry=self._names[0], reason=reason)
            raise TwinChanged(reason)
        await self.note(twin, before)

    async def read(self, twin_ids: Sequence[int]) -> dict[int, Pin]:
        """Return, by twin id, the public key and record version that were stored as trusted (the twin's pin).

        Twins without a pin are omitted.

        Raises:
            RegistryUnavailable: the pins cannot be read.
        """
        if not twin_ids:
            return {}
        try:
            async with self._timely():
                found = await self._pins.get([_field(twin_id, name) for name in self._names for twin_id in twin_ids])
        except exceptions.NoPermissionError as error:
            if not self._warned:
                self._warned = True
                event(
                    _LOG,
                    logging.WARNING,
                    "Redis denied access to the pinned keys; check the user's ACL",
                    reason=str(error),
                )
            return {}
        except exceptions.away() as error:
            raise RegistryUnavailable(f"cannot read the pinned keys: {str(error) or 'no response'}") from None
        pins: dict[int, Pin] = {}
        for twin_id, raw in zip(list(twin_ids) * len(self._names), found, strict=True):
            pin = _decode(raw)
            if pin is not None:
                pins.setdefault(twin_id, pin)  # the first name takes precedence
        return pins

    async def note(self, twin: Twin, before: Pin | None) -> None:
        """Store (pin) the public key and record version of a trusted twin, to check later lookups against them.

        `before` is what was stored for the twin so far. Storage errors are only logged.
        """
        pin = Pin.of(twin)
        if pin == before and twin.id not in self._contradicted:
            return
        try:
            async with self._timely():
                if twin.id in self._contradicted:  # the contradiction is gone
                    await ScopedTable(self._changed, self._scope).delete(str(twin.id))
                    self._contradicted.discard(twin.id)
                if before is None and await self._pins.count() >= KNOWN_MAX:
                    event(_LOG, logging.DEBUG, "too many pinned twins to pin another", twin=twin.id, most=KNOWN_MAX)
                    return
                await self._pins.put(_field(twin.id, self._names[0]), _encode(pin))
        except exceptions.NoPermissionError:
            return  # `read` has logged it
        except exceptions.away() as error:
            event(_LOG, logging.WARNING, "cannot pin the key of a twin", twin=twin.id, reason=str(error))

    async def save_record(self, record: SignedTwin) -> None:
        """Store a twin's verified, signed record, in case the registry is later restored from an older backup.

        A failure is logged, and does not affect the lookup.
        """
        if self._records is None:
            return
        try:
            async with self._timely():
                field = _field(record.twin.id, self._names[0])
                if await self._records.count() < RECORDS_MAX or (await self._records.get([field]))[0] is not None:
                    await self._records.put(field, json.dumps(record.with_prekey(b"").to_json()))
                else:
                    event(_LOG, logging.DEBUG, "too many records to store another", twin=record.twin.id)
        except exceptions.NoPermissionError:
            return  # `read` has logged it
        except exceptions.away() as error:
            event(_LOG, logging.WARNING, "cannot store the record of a twin", twin=record.twin.id, reason=str(error))

    async def saved_record(self, twin_id: int) -> SignedTwin | None:
        """Return the twin's signed record that `save_record` stored; `None` if it is missing or unreadable."""
        if self._records is None:
            return None
        try:
            async with self._timely():
                found = await self._records.get([_field(twin_id, name) for name in self._names])
            return next((SignedTwin.from_json(json.loads(raw)) for raw in found if raw), None)
        except (*exceptions.away(), ValueError, BadRequest) as error:
            event(_LOG, logging.WARNING, "cannot read the stored record of a twin", twin=twin_id, reason=str(error))
            return None

    async def contradicted(self, twin: Twin) -> None:
        """Save the key and version of a registry record that conflicts with those trusted for the twin so far.

        The operator can then trust the new values with `rmb-peer twin accept`.
        """
        self._contradicted.add(twin.id)
        try:
            async with self._timely():
                await self._changed.put(_field(twin.id, self._names[0]), _encode(Pin.of(twin)))
        except exceptions.away() as error:
            event(_LOG, logging.WARNING, "cannot record the changed key of a twin", twin=twin.id, reason=str(error))

    async def conflicts(self) -> dict[int, Pin]:
        """Return what the registry has served for each twin that awaits `accept`, or raise `RegistryUnavailable`."""
        async with storage("the pinned keys"):
            found = await ScopedTable(self._changed, self._scope).matching("*")
        served = {int(key): pin for key, raw in found.items() if key.isdecimal() and (pin := _decode(raw))}
        self._contradicted.update(served)  # so that `note` also ends the conflicts of an earlier run
        return served

    async def rules_out(self, cached: Twin) -> bool:
        """Return whether a program that shares these pins has seen the registry contradict a cached record.

        Raises:
            RegistryUnavailable: the pins cannot be read.
        """
        if (pin := (await self.read([cached.id])).get(cached.id)) is None:
            return False
        return not cached.descends_from(pin.account) or cached.id in await self.conflicts()

    async def accept(self, twin_id: int) -> list[Change]:
        """Trust a twin's changed public key and record version, which were rejected earlier.

        They replace the twin's pin: the key and version trusted so far. Return the old and the new values of each
        replaced pin.

        Raises:
            RedisError, OSError: the pin store failed.
        """
        changes = []
        for field, raw in (await self._changed.matching(_field(twin_id, "*"))).items():
            now = _decode(raw)
            if now is not None:
                changes.append(Change(_decode((await self._pins.get([field]))[0]), now))
                await self._pins.put(field, _encode(now))
            await self._changed.delete(field)
        return changes

    async def accounts(self, timeout_s: float) -> dict[int, bytes]:
        """Return the pinned account of each twin of this registry, or raise `RegistryUnavailable`."""
        async with storage("the pinned keys", timeout_s):
            found = await ScopedTable(self._pins, self._scope).matching("*")
        return {int(key): pin.account for key, raw in found.items() if key.isdecimal() and (pin := _decode(raw))}

    async def drop_cached(self, twin_id: int) -> None:
        """Delete a twin's cached record in this registry, or raise `RegistryUnavailable`. Its pin stays."""
        async with storage("the cached records"):
            await self.cached_table().delete(str(twin_id))

    async def accept_address(self) -> None:
        """End the warning of `check_address`, and keep all pins. Raises the errors of `forget`."""
        await self._scope.accept_unrelated()

    async def forget(self) -> int:
        """Delete the pinned keys, pinned names and saved records of all registries; return the number of keys.

        Raises:
            RedisError, OSError: the pin store failed.
        """
        known = await self._pins.count()
        for table in (self._pins, self._changed, *self._sites, self._more.excluded, self._more.cached):
            await table.clear()
        if self._records is not None:
            await self._records.clear()
        await self._scope.forget_unrelated()
        return known

    @asynccontextmanager
    async def _timely(self) -> AsyncIterator[None]:
        """Limit the time of the storage calls in the block, which may use the registry's names."""
        async with asyncio.timeout(STORE_S_MAX):
            await self._scope.load()
            yield


@asynccontextmanager
async def open_known_twins(where: str | Path, fence: "Fence | None" = None) -> AsyncIterator[KnownTwins]:
    """Open the store of trusted twin keys at a Redis URL or in a directory, and close it on exit.

    With `fence`, Redis rejects all commands once another process has taken over.

    Raises:
        ValueError: the URL is not a Redis URL.
    """
    if isinstance(where, Path):
        yield KnownTwins.in_folder(where)
        return
    from rmb_peer.store.library import open_redis

    redis = open_redis(where) if fence is None else fence.apply(open_redis(where))
    try:
        yield KnownTwins.in_redis(redis.execute_command)
    finally:
        await redis.aclose()


def _field(twin_id: int, name: str) -> str:
    return f"{twin_id} {name}"


def _encode(pin: Pin) -> str:
    return f"{pin.account.hex()} {pin.version}"


def _decode(raw: bytes | None) -> Pin | None:
    """Parse a twin's stored public key and record version; return `None` if `raw` is missing or malformed."""
    try:
        account, version = (raw or b"").decode().split(" ")
        pin = Pin(bytes.fromhex(account), int(version))
    except ValueError:
        return None
    return pin if len(pin.account) == ACCOUNT_BYTES else None
