"""A relay stores only those records, names and entries of another relay that their owners have signed."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from relay.directory.store import DirectoryStore
from relay.network.peers.copying import NoSite, PeerRecords, merge_verified
from rmb_peer.protocol.directory.entry import Version
from rmb_peer.protocol.directory.facts import Removal, Site, sign_fact
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.protocol.name_record import SignedName
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import sign_twin
from rmb_peer.registry.errors import RegistryRefused
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url
from tests.protocol.test_name_record import A, B
from tests.support.directory import entry
from tests.support.network_views import LoneView

pytestmark = pytest.mark.slow


def record(who=A, twin_id=7, version=2, relay="a"):
    return sign_twin(Twin(twin_id, who.account, frozenset([relay]), None, version), who.signer)


@pytest.fixture
async def records(redis):
    directory = DirectoryStore(redis)
    await directory.merge([entry(Site(7, A.account, "lisbon")), entry(Site(8, A.account))])
    return PeerRecords(redis, directory, lambda: None)


async def test_a_record_must_be_signed_by_its_site(records):
    for forged, error in [
        (replace(record(), signature=record(B).signature), InvalidSignature),
        (record(B), RegistryRefused),
        (record(twin_id=9), NoSite),
    ]:
        with pytest.raises(error):
            await records.copy_record(forged, from_primary=True)
        assert await records.get(forged.twin.id) is None


async def test_only_a_newer_record_of_the_same_account_replaces_one(records, redis):
    for sent in (record(version=1), record(), record(version=1), record(relay="b")):
        await records.copy_record(sent, from_primary=False)
    with pytest.raises(RegistryRefused, match="also that of twin 7"):
        await records.copy_record(record(twin_id=8), from_primary=False)
    assert await records.get(7) == record().twin
    await DirectoryStore(redis).merge([entry(Site(7, B.account), 99)])
    with pytest.raises(RegistryRefused, match="does not descend"):
        await records.copy_record(record(B, version=3), from_primary=True)


async def test_a_removed_site_gets_no_record(records, redis):
    await DirectoryStore(redis).merge([entry(Removal(7, (A.account,)))])
    await records.copy_record(record(), from_primary=True)
    assert await records.signed(7) is None


async def test_a_name_must_be_newer_listed_and_signed_by_its_site(records):
    await records.copy_record(record(), from_primary=False)
    await records.copy_name(kept := SignedName.make(A.signer, 7, "lisbon", 2))
    with pytest.raises(InvalidSignature):
        await records.copy_name(replace(kept, version=3))
    for who, name, version in [(A, "lisbon", 1), (A, "ghent", 3), (B, "lisbon", 3)]:
        await records.copy_name(SignedName.make(who.signer, 7, name, version))
        assert await records.signed_names([7]) == {7: kept}


async def test_a_forged_or_malformed_entry_is_reported_and_not_merged(redis):
    live = SimpleNamespace(store=DirectoryStore(redis), learn=AsyncMock(return_value=LoneView().keys))
    genuine = entry(Site(7, A.account))
    forged = sign_fact(B.signer, Site(8, B.account), Version(1, 1))
    errors = []
    assert await merge_verified(live, [None, forged.to_json(), genuine.to_json()], errors.append) == [genuine]
    assert [type(error) for error in errors] == [BadRequest, InvalidSignature]


async def test_a_forgery_from_the_primary_does_not_delete_the_genuine_record(records):
    await records.copy_record(record(), from_primary=True)
    with pytest.raises(InvalidSignature):
        await records.copy_record(replace(record(relay="b"), signature=record().signature), from_primary=True)
    assert await records.get(7) == record().twin
