"""A signed name cannot be changed, or attached to another twin, unnoticed."""

from dataclasses import replace

import pytest

from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.protocol.name_record import SignedName
from rmb_peer.protocol.signatures import verify
from rmb_peer.protocol.twin import Twin
from tests.support.vectors import identity_of

A, B = identity_of("A", "ed25519"), identity_of("B", "ed25519")
NAME = SignedName.make(A.signer, 7, "lisbon", 3)


def test_the_signed_bytes():
    """Label, twin id, name, version and key, each after its length."""
    text = b"\0\0\0\x13rmb-registry-name-1\0\0\0\x017\0\0\0\x06lisbon\0\0\0\x013\0\0\0\x20" + A.account
    verify(NAME.signature, text, A.account)
    assert SignedName.from_json(NAME.to_json()) == NAME


@pytest.mark.parametrize("change", [{"twin_id": 8}, {"name": "ghent"}, {"version": 4}, {"key": B.account}])
def test_every_field_is_signed(change):
    """A registry cannot alter a statement."""
    NAME.verify()
    with pytest.raises(InvalidSignature):
        replace(NAME, **change).verify()


def test_a_name_belongs_only_to_the_twin_with_its_id_and_key():
    """Neither the id nor the key is enough alone."""
    twins = [Twin(number, who.account, frozenset(), None) for number, who in ((7, A), (8, A), (7, B))]
    assert [NAME.belongs_to(twin, 0) for twin in twins] == [True, False, False]


@pytest.mark.parametrize("field", ["id", "name", "version", "key", "signature"])
@pytest.mark.parametrize("value", [None, -1, "Not Valid", []])
def test_a_malformed_field_is_rejected(field, value):
    """Each is a `BadRequest`, never another exception."""
    with pytest.raises(BadRequest):
        SignedName.from_json(NAME.to_json() | {field: value})
