"""A stored group is either kept current, or not used without a relay."""

from contextlib import asynccontextmanager

import pytest

from rmb_peer.protocol.directory.facts import Membership
from rmb_peer.registry import live_groups
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.live_groups import groups_without_pins
from tests.registry.network.test_network_registry import named_relay, network_key, site

pytestmark = pytest.mark.slow


@asynccontextmanager
async def program(*place, metered=False):
    """Run a site that reads the directory at its start and its end. Yield a function that lists a group."""
    async with site(*place, follows=False, metered=metered) as cache:
        live = groups_without_pins()
        live.attach(cache.network())
        yield lambda word: live.destinations(live.set_of(word))
        await cache.load_exclusions()


@pytest.mark.parametrize("metered", [False, True])
async def test_a_group_is_followed_after_a_restart(tmp_path, metered):
    async with named_relay(tmp_path / "relay") as relay:
        office, lisbon = [await relay.join(name, "shops") for name in ("office", "lisbon")]
        place = network_key(relay), [relay.url], office, tmp_path
        async with program(*place, metered=metered) as members:
            assert set(await members("@shops")) == {office.id, lisbon.id}
        async with program(*place, metered=metered):
            await relay.live.writer.add(Membership(lisbon.id, "shops", False))
    async with program(*place, metered=metered) as members:
        assert await members("@shops") == [office.id]


async def test_a_group_that_is_no_longer_followed_is_not_taken_from_the_store(tmp_path, monkeypatch):
    monkeypatch.setattr(live_groups, "LIVE_SETS_MAX", 1)
    async with named_relay(tmp_path / "relay") as relay:
        office = await relay.join("office", "shops", "north")
        place = network_key(relay), [relay.url], office, tmp_path
        async with program(*place) as members:
            assert await members("@shops") == await members("@north") == [office.id]
    async with program(*place) as members:
        assert await members("@north") == [office.id]
        for word in ("@shops", "@north"):  # each displaces the other
            with pytest.raises(RegistryUnavailable, match="no relay has listed"):
                await members(word)
