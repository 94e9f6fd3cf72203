"""Our own record at start: what is written, what is left alone, what is kept for a start without registry."""

import logging

import pytest

from rmb_peer.gateway.identity.registration import DesiredRecord, NoTwin, decide, settle_own_record
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.memory import MemoryRegistry
from tests.support.chain_client import new_identity

A, B, C = "a1.test", "b1.test", "c1.test"
PK, OTHER = b"\2" + bytes(32), b"\3" + bytes(32)


def _decide(recorded: set[str], wanted: set[str], *, key: bytes | None = PK, overwrite: bool = False) -> object:
    record = Twin(1, bytes(32), frozenset(recorded), key)
    decision = decide(record, DesiredRecord(frozenset(wanted), costs_a_fee=True, overwrite_relays=overwrite), PK)
    return decision.relays, decision.write, decision.kept


@pytest.mark.parametrize(
    ("recorded", "wanted", "key", "overwrite", "relays", "write", "kept"),
    [
        ({A}, {A}, PK, False, {A}, False, False),
        ({A, B}, {B, A}, PK, False, {A, B}, False, False),
        ({A}, {B}, PK, False, {B}, True, False),
        (set(), {A}, PK, False, {A}, True, False),
        ({A}, {A}, OTHER, False, {A}, True, False),
        ({A}, {A}, None, False, {A}, True, False),
        ({A, B}, {A, B, C}, PK, False, {A, B, C}, True, False),
        ({A, B}, {A}, PK, False, {A, B}, False, True),
        ({A, B}, {C}, PK, False, {C}, True, False),
        ({A, B}, {A, C}, PK, False, {A, B}, False, True),
        ({A, B}, {A}, OTHER, False, {A, B}, True, True),
        ({A, B}, {A}, PK, True, {A}, True, False),
    ],
)
def test_decisions(
    recorded: set[str], wanted: set[str], key: bytes | None, overwrite: bool, relays: set[str], write: bool, kept: bool
) -> None:
    """Relays are sets; a record with one of ours is only added to, unless told otherwise; a key is always set."""
    assert _decide(recorded, wanted, key=key, overwrite=overwrite) == (relays, write, kept)


async def test_a_twin_that_costs_is_never_made() -> None:
    """The error names the command that makes one."""
    registry, me = MemoryRegistry(), new_identity("ed25519")
    with pytest.raises(
        NoTwin, match=r"no twin found on this network with given key: .*--key-type.*rmb-peer twin create"
    ):
        await settle_own_record(registry, me, DesiredRecord(frozenset({A}), costs_a_fee=True))
    with pytest.raises(NoTwin, match="without --no-update"):
        await settle_own_record(registry, me, DesiredRecord(frozenset({A}), no_update=True))
    assert (await settle_own_record(registry, me, DesiredRecord(frozenset({A})))).relays == {A}


async def test_a_record_of_several_is_kept_with_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    """The warning names the flag that replaces them; the flag does; --no-update does nothing."""
    registry, me = MemoryRegistry(), new_identity("ed25519")
    await registry.put(me.signer, frozenset({A, B}), me.public_key)
    with caplog.at_level(logging.WARNING, "rmb.gateway"):
        twin = await settle_own_record(registry, me, DesiredRecord(frozenset({A}), costs_a_fee=True))
    assert twin.relays == {A, B}
    assert "--overwrite-relays" in caplog.text
    for wish, relays in (
        (DesiredRecord(frozenset({C}), costs_a_fee=True, overwrite_relays=True, no_update=True), {A, B}),
        (DesiredRecord(frozenset({A}), costs_a_fee=True, overwrite_relays=True), {A}),
    ):
        assert (await settle_own_record(registry, me, wish)).relays == relays
