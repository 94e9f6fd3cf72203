"""Pins and cached records when a registry's address or TLS key is replaced in the settings."""

from contextlib import contextmanager

import pytest

from rmb_peer.registry.errors import TwinChanged
from rmb_peer.registry.exclusions import Exclusion, Exclusions
from rmb_peer.registry.known_twins import KnownTwins
from rmb_peer.registry.persistent_cache import decode_twin, encode_twin
from rmb_peer.registry.pin_tables import MemoryPinTable
from rmb_peer.runtime.network.relay_trust import RelayTrust
from tests.support.hosted_registry import record

KEY, OTHER_KEY = (f"sha256/{letter * 42}A=" for letter in "AB")
PORTO, IMPOSTOR, REPLACEMENT = record("porto", 7).twin, record("impostor", 7).twin, record("new", 8).twin


@pytest.fixture
async def store():
    """The entries of an earlier release, which knew only the address."""
    pins, names = MemoryPinTable(), MemoryPinTable()
    await pins.put("7 old.test:8443", f"{PORTO.account.hex()} 1")
    await names.put("porto old.test:8443", f"7 {PORTO.account.hex()}")
    return KnownTwins(pins, MemoryPinTable(), sites=(names, MemoryPinTable()))


@contextmanager
def trusting(address, key):
    with RelayTrust([f"{address}={key}"] if key else []).applied():
        yield


def started(store, address, key=None):
    with trusting(address, key):
        return store.under([address])


async def test_pins_follow_the_tls_key_to_a_new_address_and_that_address_to_a_new_key(store):
    for address, key in [("old.test:8443", KEY), ("new.test", KEY), ("new.test", OTHER_KEY), ("new.test", None)]:
        known = started(store, address, key)
        assert await known.check_address() is None
        with pytest.raises(TwinChanged):
            await known.check_account(IMPOSTOR)
        with pytest.raises(TwinChanged):
            await started(store, address, key).name_pins().check("porto", REPLACEMENT)
    await store.accept(7)
    await started(store, "old.test:8443").check_account(IMPOSTOR)  # as the earlier release would look it up


@pytest.mark.parametrize("key", [None, KEY])
async def test_an_unrelated_address_is_reported_until_the_pins_are_reset(store, key, caplog):
    for _ in range(2):
        known = started(store, "new.test", key)
        assert "pinned for old.test:8443 are not checked at new.test" in await known.check_address()
        await known.check_account(IMPOSTOR)
    assert "the pins have started again" in caplog.text
    assert await started(store, "old.test:8443").check_address() is None
    await store.forget()
    assert await started(store, "new.test", key).check_address() is None


def test_a_cached_record_follows_the_tls_key():
    with trusting("old.test:8443", KEY):
        raw = encode_twin(PORTO, "https://old.test:8443")
    for key, expected in ((KEY, PORTO), (OTHER_KEY, None), (None, None)):
        with trusting("new.test", key):
            assert decode_twin(raw, "https://new.test/registry/v1") == expected


async def test_a_name_goes_to_a_replacement_but_never_to_a_removed_site(store):
    known, exclusions = started(store, "old.test:8443"), Exclusions()
    await exclusions.load(known.excluded_table())
    await exclusions.apply([Exclusion(7, b"", "deleted")])
    with pytest.raises(TwinChanged, match=r"which is deleted.*its replacement, run `rmb-peer twin accept porto`"):
        await known.name_pins().check("porto", REPLACEMENT)
    await exclusions.apply([Exclusion(8, b"", "deleted")])
    for attempt in (known.name_pins().check("porto", REPLACEMENT), store.name_pins().accept("porto")):
        with pytest.raises(TwinChanged, match=r"twin 8 .* which is deleted: ask the registry's operator$"):
            await attempt
    await exclusions.apply([Exclusion(8, b"", "active")])
    assert [now.twin_id for _, now in await store.name_pins().accept("porto")] == [8]
