"""The names under which one registry's pins are stored, which survive a change of its address or of its TLS key.

Entries are stored under the address that the registry had at first. A table of aliases maps each pinned TLS key, and
each address that was configured with it, to those names. So either may be replaced, as long as the other stays.
The key of a named network counts as an address that never changes. A chain is recognised by its genesis hash.
"""

from collections.abc import Sequence

from rmb_peer.registry.pin_tables import PinTable
from rmb_peer.registry.urls import NETWORK_PREFIX
from rmb_peer.runtime.network.relay_trust import current_trust
from rmb_peer.store import exceptions

_UNRELATED = "unrelated:"


class Scope:
    """The names of one registry in a store of pins. Methods raise `RedisError` or `OSError` if storage fails.

    Attributes:
        names: the names to read, once `load` has returned; new entries use the first. It is changed in place.
    """

    def __init__(self, aliases: PinTable, addresses: Sequence[str]) -> None:
        """`addresses` come from the settings. Their TLS keys are those that the current task trusts."""
        self.names = list(addresses)
        self._aliases = aliases
        self._addresses = tuple(addresses)
        self._tls_pins = [pin for address in addresses for pin in current_trust().pins_of(address)]
        self._is_loaded = not addresses

    async def load(self) -> None:
        """Add the names that the registry had before, and store the aliases for later runs. Idempotent."""
        if self._is_loaded:
            return
        is_lasting = self._tls_pins or self._addresses[0].startswith(NETWORK_PREFIX)
        keys = [*self._tls_pins, *self._addresses]
        try:
            found = await self._aliases.get(keys)
            earlier = [name for value in found for name in (value or b"").decode(errors="replace").split()]
            self.names[:] = dict.fromkeys([*earlier, *self._addresses])
            value = " ".join(self.names)
            for key, before in zip(keys, found, strict=True):
                if is_lasting and before != value.encode():
                    await self._aliases.put(key, value)
        except exceptions.NoPermissionError:  # then the pins are denied too, which is reported
            pass
        self._is_loaded = True

    async def identify(self, identity: str) -> None:
        """Add the names under which the registry has reported `identity` before. A false one removes no pin."""
        await self.load()
        earlier = ((await self._aliases.get([identity]))[0] or b"").decode(errors="replace").split()
        self.names[:] = dict.fromkeys([*self.names, *earlier])
        keys = [identity] if set(self.names) == set(self._addresses) else [identity, self._addresses[0]]
        await self._aliases.put_many(dict.fromkeys(keys, " ".join(self.names)))

    async def unrelated(self, pins: PinTable) -> list[str]:
        """Return the other names that had all of the `pins` when this registry was first used, if it still has them.

        Call it before anything is pinned. The result is stored, so it lasts until the operator ends the report.
        """
        await self.load()
        field = _UNRELATED + self.names[0]
        if (stored := (await self._aliases.get([field]))[0]) is None:
            used = {key.partition(" ")[2] for key in await pins.matching("*")}
            stored = b"" if used.intersection(self.names) else " ".join(sorted(used)).encode()
            await self._aliases.put(field, stored.decode())
        return [name for name in stored.decode(errors="replace").split() if name not in self.names]

    async def accept_unrelated(self) -> None:
        """End the reports of `unrelated` for all registries, although the earlier pins stay."""
        for field in await self._aliases.matching(f"{_UNRELATED}*"):
            await self._aliases.put(field, "")

    async def forget_unrelated(self) -> None:
        """Let `unrelated` decide again for all registries."""
        for field in await self._aliases.matching(f"{_UNRELATED}*"):
            await self._aliases.delete(field)


class ScopedTable(PinTable):
    """One registry's part of a table whose keys end with the registry's name. Only `count` covers all registries."""

    def __init__(self, table: PinTable, scope: Scope) -> None:
        self._table = table
        self._scope = scope

    async def get(self, fields: Sequence[str]) -> list[bytes | None]:
        names = await self._names()
        found = [await self._table.get([f"{field} {name}" for name in names]) for field in fields]
        return [next(filter(None, values), None) for values in found]

    async def put(self, field: str, value: str) -> None:
        await self._table.put(f"{field} {(await self._names())[0]}", value)

    async def delete(self, field: str) -> None:
        for name in await self._names():
            await self._table.delete(f"{field} {name}")

    async def matching(self, pattern: str) -> dict[str, bytes]:
        found = await self._table.matching(f"{pattern} *")
        entries = dict[str, bytes]()
        for name in reversed(await self._names()):
            entries |= {key.removesuffix(f" {name}"): raw for key, raw in found.items() if key.endswith(f" {name}")}
        return entries

    async def count(self) -> int:
        return await self._table.count()

    async def clear(self) -> None:
        for field in await self.matching("*"):
            await self.delete(field)

    async def _names(self) -> list[str]:
        await self._scope.load()
        return self._scope.names
