"""A party follows the recovery key that it has pinned, and nothing that a signing key states."""

import random

import pytest
from nacl.signing import VerifyKey

from rmb_peer.protocol.directory.entry import EPOCH_MAX, Entry, Version
from rmb_peer.protocol.directory.facts import Removal, sign_fact
from rmb_peer.protocol.directory.keys import NetworkKeys, OtherRecoveryKey
from rmb_peer.protocol.directory.keys_fact import KEYS_PLACE, Keys
from rmb_peer.protocol.errors import InvalidSignature
from rmb_peer.protocol.signatures import Ed25519Signer

NETWORK, RECOVERY, SECOND, THIRD, OTHER = (Ed25519Signer(bytes([n]) * 32) for n in range(5))
LOW, HIGH = Version(1, 1), Version(EPOCH_MAX, 1)
CREATED = Keys.first(NETWORK, RECOVERY)
ONCE = CREATED.replaced(NETWORK.account, RECOVERY, SECOND.account, 1000)
TWICE = ONCE.replaced(NETWORK.account, RECOVERY, THIRD.account, 5)  # the clock went back
GENUINE = [sign_fact(NETWORK, CREATED, HIGH), sign_fact(SECOND, ONCE, HIGH), sign_fact(THIRD, TWICE, LOW)]
RIVAL = Keys.first(NETWORK, OTHER)
FORGED = [
    sign_fact(NETWORK, RIVAL, HIGH),
    sign_fact(OTHER, RIVAL.replaced(NETWORK.account, OTHER, OTHER.account, 9000), HIGH),
    sign_fact(SECOND, ONCE._replace(generation=9000), HIGH),
    sign_fact(OTHER, ONCE.replaced(NETWORK.account, SECOND, OTHER.account, 9000), HIGH),
    sign_fact(NETWORK, TWICE, HIGH),
    sign_fact(NETWORK, ONCE.replaced(NETWORK.account, RECOVERY, NETWORK.account, 9000), HIGH),
    *(Entry.make(NETWORK, KEYS_PLACE, HIGH, text) for text in ("{", "[]", '{"type":"keys","generation":1}')),
]
PINNED = NetworkKeys(NETWORK.account, RECOVERY.account)
LATEST = NetworkKeys(NETWORK.account, RECOVERY.account, 1001, THIRD.account)


@pytest.mark.parametrize("seed", range(10))
def test_any_order_ends_at_the_latest_genuine_key(seed):
    keys, entries = PINNED, GENUINE + FORGED
    for entry in random.Random(seed).sample(entries, len(entries)):
        keys = keys.after([entry])
    assert keys == LATEST


@pytest.mark.parametrize("entry", FORGED)
def test_a_forged_entry_alone_changes_no_key(entry):
    assert PINNED.after([entry]) == PINNED
    with pytest.raises(InvalidSignature):
        LATEST.verify(entry)


def test_only_the_network_key_can_name_the_first_recovery_key():
    unpinned = NetworkKeys(NETWORK.account)
    unendorsed = Keys.first(OTHER, OTHER).replaced(NETWORK.account, OTHER, OTHER.account, 9000)
    assert unpinned.after([sign_fact(OTHER, unendorsed, HIGH)]) == unpinned


def test_other_entries_do_not_hide_a_replacement():
    assert PINNED.after([sign_fact(NETWORK, Removal(7, (OTHER.account,)), LOW), GENUINE[2]]) == LATEST


def test_the_latest_entry_is_enough_without_a_pin():
    assert NetworkKeys(NETWORK.account).after(GENUINE[:1]) == PINNED
    assert NetworkKeys(NETWORK.account).after(GENUINE[2:]) == LATEST
    assert NetworkKeys(OTHER.account).after(GENUINE[2:]) == NetworkKeys(OTHER.account)


def test_two_replacements_in_one_second_have_one_winner():
    twin = sign_fact(THIRD, CREATED.replaced(NETWORK.account, RECOVERY, THIRD.account, 1000), LOW)
    assert PINNED.after([twin]).after(GENUINE[1:2]) == PINNED.after(GENUINE[1:2]).after([twin]) != PINNED


def test_what_earlier_keys_signed_is_void():
    removal = Removal(7, (OTHER.account,))
    LATEST.verify(sign_fact(THIRD, removal, LOW))
    LATEST.verify(GENUINE[2])
    for entry in (*GENUINE[:2], *(sign_fact(signer, removal, HIGH) for signer in (NETWORK, SECOND, RECOVERY))):
        with pytest.raises(InvalidSignature):
            LATEST.verify(entry)


@pytest.mark.parametrize("number", range(len(FORGED)))
def test_the_signing_key_cannot_overwrite_the_entry(number):
    with pytest.raises(InvalidSignature) as caught:
        PINNED.verify(FORGED[number])
    assert isinstance(caught.value, OtherRecoveryKey) == (number < 2)


def test_the_signed_bytes():
    key = b"\0\0\0\x20"
    endorsed = b"\0\0\0\x12rmb-recovery-key-1" + key + NETWORK.account + key + RECOVERY.account
    certified = b"\0\0\0\x11rmb-signing-key-1" + key + NETWORK.account + b"\0\0\0\x041000" + key + SECOND.account
    assert VerifyKey(NETWORK.account).verify(endorsed, ONCE.endorsement[1:])
    assert VerifyKey(RECOVERY.account).verify(certified, ONCE.certificate[1:])
