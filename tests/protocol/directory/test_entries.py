"""The signed form of directory entries."""

import pytest
from nacl.signing import VerifyKey

from rmb_peer.protocol.directory.entry import Entry, Place, Version
from rmb_peer.protocol.directory.facts import (
    Membership,
    Primary,
    Relay,
    Removal,
    Retirement,
    Site,
    Suspension,
    fact_of,
)
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.protocol.signatures import Ed25519Signer
from tests.support.directory import NETWORK, entry, key_of

FACTS = (
    Primary("acme", key_of(1), 7),
    Relay(key_of(1), "wss://a.example.org", None, ("old.example.org:8443",), True),
    Retirement(key_of(1)),
    Site(7, key_of(7), "porto", key_of(9).hex()),
    Membership(7, "shops", False),
    Suspension(7),
    Removal(7, (key_of(7), key_of(8))),
)


@pytest.mark.parametrize("fact", FACTS, ids=lambda fact: type(fact).__name__)
def test_a_fact_survives_signing_and_json(fact):
    read = Entry.from_json(entry(fact).to_json())
    read.verify(NETWORK.account)
    assert (type(fact_of(read)), fact_of(read)) == (type(fact), fact)


def test_the_signed_bytes():
    value = b'{"type":"membership","twin_id":7,"group":"shops","is_member":true}'
    fields = (b"rmb-directory-1", NETWORK.account, b"@shops", b"7", b"2", b"1500", value)
    signed = entry(Membership(7, "shops"), 1500, 2)
    assert (signed.value.encode(), signed.signature[:1]) == (value, b"e")
    VerifyKey(NETWORK.account).verify(b"".join(len(one).to_bytes(4) + one for one in fields), signed.signature[1:])


@pytest.mark.parametrize(
    "change", [{"channel": "@ops"}, {"key": "8"}, {"epoch": 2}, {"sequence": 2}, {"value": "{}"}], ids=str
)
def test_every_field_is_signed(change):
    with pytest.raises(InvalidSignature):
        Entry.from_json(entry(Membership(7, "shops")).to_json() | change).verify(NETWORK.account)


def test_an_entry_of_another_network_is_rejected():
    with pytest.raises(InvalidSignature):
        entry(Suspension(7)).verify(Ed25519Signer(key_of(3)).account)


@pytest.mark.parametrize("field", ["channel", "key", "epoch", "sequence", "value", "signature"])
@pytest.mark.parametrize(
    "value", [None, True, -1, 2**53, "", "a\nb", "é", "a" * 5000, []], ids=lambda one: ascii(one)[:9]
)
def test_a_malformed_entry_is_rejected(field, value):
    with pytest.raises(BadRequest, match=field):
        Entry.from_json(entry(Suspension(7)).to_json() | {field: value})


@pytest.mark.parametrize(
    "fact", [Site(7, key_of(7), "Porto"), Site(0, key_of(7)), Membership(7, "a b"), Removal(7, ())]
)
def test_an_invalid_fact_is_not_signed(fact):
    with pytest.raises(BadRequest):
        entry(fact)


@pytest.mark.parametrize(
    "value", ['{"type":"future"}', "[" * 4000, entry(Suspension(8)).value], ids=lambda one: one[:17]
)
def test_an_entry_that_is_not_understood_is_kept_and_states_nothing(value):
    unknown = Entry.make(NETWORK, Place("all", "suspended/7"), Version(1, 1), value)
    copy = Directory([unknown])
    assert (list(copy.entries("all")), copy.suspended) == ([unknown], set())
