"""The settings file can change while its site names are looked up."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

from rmb_peer.bridges.configuration.named_settings import NamedSettings, with_ids
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.registry.site_names import SiteNames
from tests.support.gateways import new_identity


async def test_a_name_that_is_added_during_the_lookup_is_resolved_too(monkeypatch):
    table = {"durable": True, "readers": ["porto"]}
    ids = {"porto": 1, "faro": 2}

    @asynccontextmanager
    async def editing(_settings):
        table["readers"] = ["porto", "faro"]
        yield SiteNames(MemoryRegistry(), ids, quiet=True)

    named = NamedSettings(lambda id_of: SimpleNamespace(metered=False, **with_ids(table, id_of)), dict, new_identity)
    monkeypatch.setattr(named, "_site_names", editing)
    assert await named.resolve()
    assert named.read().readers == [1, 2]
