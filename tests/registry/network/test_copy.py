"""What a site's copy of the directory stops trusting."""

import asyncio

import pytest

from rmb_peer.protocol.directory.facts import Removal, Suspension
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.keys_fact import Keys
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.exclusions import Exclusion, Exclusions
from rmb_peer.registry.network.copy import DELETED, SUSPENDED
from rmb_peer.registry.network.stored import StoredDirectory
from rmb_peer.registry.pin_tables import MemoryPinTable
from tests.registry.network.test_key_changes import ELSEWHERE, NEW_KEYS, RECOVERY, RELAY
from tests.support.directory import NETWORK, entry, key_of
from tests.support.network_views import lone_copy


@pytest.fixture
async def copy():
    copy = lone_copy()
    await copy.add([entry(Keys.first(NETWORK, RECOVERY)), entry(ELSEWHERE)])
    await copy.confirm([COMMON], "feed", 1)
    return copy


async def test_a_held_entry_is_verified_again_under_a_new_key(copy):
    with pytest.raises(RegistryUnavailable, match="has not signed"):
        await copy.verified([NEW_KEYS.to_json(), entry(ELSEWHERE).to_json()], "relay")


async def test_a_key_that_is_replaced_during_verification_no_longer_counts(copy, monkeypatch):
    monkeypatch.setattr("rmb_peer.registry.network.copy._SLICE", 1)
    replacing = asyncio.create_task(copy.add([NEW_KEYS]))
    with pytest.raises(RegistryUnavailable, match="has not signed"):
        await copy.verified([entry(Suspension(7)).to_json()], "relay")
    await replacing


async def test_another_recovery_key_is_left_out(copy):
    assert await copy.verified([entry(Keys.first(NETWORK, RELAY), 99).to_json()], "relay") == []


async def test_a_new_key_drops_the_relays_and_the_confirmation(copy):
    assert copy.view.directory.relays and copy.view.confirmed_at_s
    await copy.add([NEW_KEYS])
    await copy.confirm([COMMON], "feed", 2)
    assert not copy.view.directory.relays and copy.view.confirmed_at_s is None


async def test_removed_and_suspended_sites_are_excluded(copy):
    copy.exclusions = Exclusions()
    await copy.add([entry(Removal(7, (key_of(7),))), entry(Suspension(8))])
    assert set(copy.excluded()) == {Exclusion(7, key_of(7), DELETED), Exclusion(8, b"", SUSPENDED)}
    assert set(copy.exclusions.current) == {7, 8}


async def test_a_channel_that_was_not_read_is_not_complete():
    copy = lone_copy()
    assert await copy.restore([COMMON]) == []
    await copy.confirm([], "feed", 1)
    assert not copy.view.loaded


async def test_a_removal_is_stored_at_once(copy):
    table = MemoryPinTable()
    copy.store_in(StoredDirectory(table, NETWORK.account))
    await copy.prepare()
    await copy.add([entry(Removal(7, (key_of(7),)))])
    restarted = lone_copy()
    restarted.store_in(StoredDirectory(table, NETWORK.account))
    await restarted.prepare()
    assert 7 in restarted.view.directory.removed


async def test_stored_entries_of_a_replaced_key_are_not_restored(monkeypatch):
    async def read(channel):
        await copy.add([NEW_KEYS])
        return [entry(ELSEWHERE)], None

    copy = lone_copy()
    copy.store_in(StoredDirectory(MemoryPinTable(), NETWORK.account))
    await copy.prepare()
    monkeypatch.setattr(copy.stored, "read", read)
    await copy.restore([COMMON])  # during the change
    await copy.restore([COMMON])  # after it
    assert not copy.view.directory.relays
