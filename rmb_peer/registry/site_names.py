"""Translation between site names and twin ids, from a local table and a registry."""

from collections.abc import Mapping

from rmb_peer.protocol.site_names import check_site_name
from rmb_peer.registry.base import Registry, RegistryUnavailable
from rmb_peer.registry.errors import UnknownName


class SiteNames:
    """The names of sites as one program sees them. The local table takes precedence in both directions."""

    def __init__(self, registry: Registry, local_table: Mapping[str, int]) -> None:
        """Create the translator; `local_table` maps names to twin ids."""
        self._registry = registry
        self._ids = dict(local_table)
        self._names = {twin_id: name for name, twin_id in reversed(self._ids.items())}

    def peek_id(self, name: str) -> int | None:
        """Return the twin id of a name if it is known without a lookup. Never blocks."""
        return self._ids.get(name)

    def peek_name(self, twin_id: int) -> str | None:
        """Return the name of a twin if it is known without a lookup. Never blocks."""
        return self._names.get(twin_id)

    async def resolve(self, name: str) -> int:
        """Return the twin id of a name.

        Raises:
            BadRequest: `name` is not a valid site name.
            UnknownName: no site has this name.
            RegistryUnavailable: the name is not known yet and the registry does not respond, or (`TwinChanged`) the
                registry gives a known name to another twin.
        """
        if (twin_id := self.peek_id(check_site_name(name))) is not None:
            return twin_id
        twin = await self._registry.get_by_name(name)
        if twin is None:
            raise UnknownName(name)
        self._ids[name] = twin.id
        self._names.setdefault(twin.id, name)
        return twin.id

    async def name_of(self, twin_id: int) -> str | None:
        """Return the name of a twin; `None` if it has none, or the name cannot be verified now."""
        if twin_id not in self._names:
            try:
                if (name := await self._registry.name_of(twin_id)) is not None:
                    await self.resolve(name)
            except (RegistryUnavailable, UnknownName):
                return None
        return self.peek_name(twin_id)
