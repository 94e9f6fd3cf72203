"""Site names in a bridge's settings: `twin`, `readers`, `also-ask` and the access rules.

Names are replaced by twin ids before the settings are parsed, so the rest of the bridge sees only ids.
"""

from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

from rmb_peer.bridges.fields import BadSetting, key_of
from rmb_peer.bridges.settings import BridgeSettings
from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.site_names import IdOf, is_site_name
from rmb_peer.registry.configured_names import ConfiguredNames
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.setting_values import several

_TWIN, _READERS, _ALSO_ASK, _DURABLE = map(key_of, ("twin", "readers", "also-ask", "durable"))


def with_ids(table: Any, id_of: IdOf) -> Any:
    """Return a copy of the `[bridge]` table with twin ids in place of site names. Unresolved names are left out.

    Raises:
        BadSetting: the name of a publisher, or of a reader of a durable publication, is unresolved. Leaving it out
            would end a subscription or discard the messages that wait for the reader.
    """
    if isinstance(table, list):
        return [with_ids(entry, id_of) for entry in table]
    if not isinstance(table, Mapping):
        return table
    is_durable = any(key_of(name) == _DURABLE and value for name, value in table.items())
    copy = {}
    for name, value in table.items():
        key = key_of(name)
        if key == _TWIN and isinstance(value, str) and is_site_name(value.strip()):
            (copy[name],) = _ids(name, [value.strip()], id_of, required=True)
        elif key in (_READERS, _ALSO_ASK):
            given = value if isinstance(value, list) else [value]
            words = [word for item in given for word in (several(item) if isinstance(item, str) else [item])]
            required = is_durable and key == _READERS
            copy[name] = _ids(name, words, id_of, required) if any(map(is_site_name, words)) else value
        else:
            copy[name] = with_ids(value, id_of)
    return copy


def _ids(setting: str, words: Iterable[Any], id_of: IdOf, required: bool) -> list[Any]:
    found = []
    for word in words:
        twin = id_of(word) if is_site_name(word) else word
        if twin is not None:
            found.append(twin)
        elif required:
            raise BadSetting(f"{setting}: cannot resolve the site name {word}: see `rmb-peer peers`, or use [names]")
    return found


class NamedSettings:
    """The reader of a bridge's settings, which looks up the site names in them."""

    def __init__(
        self,
        parse: Callable[[IdOf], BridgeSettings],
        local_names: Callable[[], Mapping[str, int]],
        identity: Callable[[], Identity],
    ) -> None:
        """Create the reader.

        Args:
            parse: reads the settings, and calls its argument with each site name in them.
            local_names: reads the `[names]` table.
            identity: loads the identity with which to sign in to the registry.
        """
        self._parse = parse
        self._local_names = local_names
        self._identity = identity
        self._configured = ConfiguredNames()

    @property
    def is_incomplete(self) -> bool:
        """Whether the last `resolve` left a name unresolved."""
        return bool(self._configured.failures)

    def read(self) -> BridgeSettings:
        """Return the settings with the twin ids that `resolve` has found. Raise `BadSetting` if they are invalid."""
        return self._parse(self._configured.ids.get)

    def outline(self) -> tuple[BridgeSettings, list[str]]:
        """Return the settings with a placeholder id for each site name, and the names. Do not run a bridge with it."""
        ids: dict[str, int] = {}
        return self._parse(lambda name: ids.setdefault(name, TWIN_ID_MAX - len(ids))), list(ids)

    async def resolve(self) -> bool:
        """Look up the site names in the settings, and return whether a twin id has changed.

        Raises:
            BadSetting, LocalError: the settings are invalid, or the registry cannot be opened.
        """
        settings, wanted = self.outline()
        if not wanted:
            self._configured = ConfiguredNames()
            return False
        async with self._site_names(settings) as names:
            return await self._configured.refresh(names, wanted)

    @asynccontextmanager
    async def _site_names(self, settings: BridgeSettings) -> AsyncIterator[SiteNames]:
        from rmb_peer.bridges.transport import open_bridge_registry
        from rmb_peer.transport.tickets import Tickets

        async with AsyncExitStack() as stack:
            ticket_of = Tickets(settings.relay_ticket_file, settings.relays).of
            registry = await open_bridge_registry(stack, settings, self._identity(), ticket_of)
            names = SiteNames(registry, self._local_names())
            stack.push_async_callback(names.close)
            await names.load()
            yield names
