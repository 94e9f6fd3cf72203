"""Each input is valid except in one respect, so that no other check can reject it instead."""

from dataclasses import replace

import pytest

from rmb_peer.protocol.address import Address
from rmb_peer.protocol.delimited import delimited
from rmb_peer.protocol.directory.entry import EPOCH_MAX, SEQUENCE_MAX, Version
from rmb_peer.protocol.directory.facts import Relay, Site, sign_fact
from rmb_peer.protocol.directory.keys import NetworkKeys
from rmb_peer.protocol.directory.relay_entries import RelayEntries
from rmb_peer.protocol.envelope import RELAYS_MAX, parse_envelope
from rmb_peer.protocol.errors import BadRequest, CannotDecrypt, InvalidPayloadData, InvalidSignature
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.pb.sealed_pb2 import Prekey
from rmb_peer.protocol.sealed.epochs import EPOCH_BYTES_MAX, begin_epoch, verify_epoch
from rmb_peer.protocol.sealed.prekeys import (
    AHEAD_S_MAX,
    SUITE_X25519,
    read_prekey,
    sign_prekey,
    supersedes,
)
from rmb_peer.protocol.sealed.proofs import check_proof, payload_digest, proof_text
from rmb_peer.protocol.signatures import Ed25519Signer, Sr25519Signer
from rmb_peer.protocol.token import InvalidToken, make_token, parse_token
from rmb_peer.protocol.twin import PREKEY_BYTES_MAX, Twin
from rmb_peer.protocol.twin_record import SignedTwin, sign_twin
from rmb_peer.protocol.working_keys import KEYS_MAX, why_not_valid, with_new_key, with_new_root, without_keys
from tests.support.directory import NETWORK, entry, key_of

NOW_S = 1_700_000_000
ROOT, WORKING, STRANGER = (Ed25519Signer(key_of(number)) for number in range(3))
TWIN = Twin(id=7, account=ROOT.account, relays=frozenset({"relay.example.org"}), public_key=b"\2" * 33, version=1)
WITH_KEY = with_new_key(TWIN, WORKING, NOW_S, NOW_S + 1000)
SOURCE = Address(7, None)
DESTINATION = Address(8, None)
EPOCH_KEY = key_of(9)
UNKNOWN_FIELD = b"\xf8\x07\0"


def prekey(**changes):
    return Prekey(**{"suite": SUITE_X25519, "key": key_of(5), "signer": ROOT.account, "until_s": NOW_S + 1} | changes)


def epoch(signer, named):
    begun = begin_epoch(EPOCH_KEY, signer, SOURCE, prekey(signer=named.account), DESTINATION, None, NOW_S)
    return Envelope.FromString(begun.outer).epoch


def test_a_token_needs_one_of_the_listed_keys():
    keys = [ROOT.account, WORKING.account]
    for signer in (ROOT, WORKING):
        assert parse_token(make_token(signer, SOURCE, NOW_S)).signer_among(keys) == signer.account
    with pytest.raises(InvalidToken):
        parse_token(make_token(STRANGER, SOURCE, NOW_S)).signer_among(keys)


def test_a_record_signs_its_encryption_key():
    with pytest.raises(InvalidSignature):
        replace(sign_twin(TWIN, ROOT), twin=replace(TWIN, public_key=b"\3" * 33)).verify()


def test_a_record_without_working_keys_needs_the_handover_of_its_former_root():
    moved = with_new_root(TWIN, ROOT, STRANGER.account, TWIN.public_key, NOW_S)
    sign_twin(moved, STRANGER).verify()
    taken = replace(moved, roots=(moved.roots[0]._replace(handover=STRANGER.sign(b"")),))
    with pytest.raises(InvalidSignature):
        sign_twin(taken, STRANGER).verify()


def test_the_keys_of_a_record_are_limited():
    record = sign_twin(WITH_KEY, ROOT).to_json()
    SignedTwin.from_json(record | {"keys": record["keys"] * KEYS_MAX, "prekey": "00" * PREKEY_BYTES_MAX})
    for excess in ({"keys": record["keys"] * (KEYS_MAX + 1)}, {"prekey": "00" * (PREKEY_BYTES_MAX + 1)}):
        with pytest.raises(BadRequest, match="at most"):
            SignedTwin.from_json(record | excess)


def test_revoking_or_rotating_ends_a_working_key():
    revoked = without_keys(WITH_KEY, {WORKING.account}, NOW_S)
    rotated = with_new_key(WITH_KEY, STRANGER, NOW_S, NOW_S + 1000, others_until_s=NOW_S + 1)
    assert why_not_valid(WITH_KEY, WORKING.account, NOW_S + 900) is None
    for twin in (revoked, rotated):
        assert why_not_valid(twin, WORKING.account, NOW_S + 900)


def test_an_entry_needs_an_ed25519_signature():
    signer = Sr25519Signer(key_of(1))
    with pytest.raises(InvalidSignature, match="needs an ed25519"):
        sign_fact(signer, Site(7, ROOT.account, "porto"), Version(1, 1)).verify(signer.account)


def test_a_version_that_nothing_could_replace_is_impossible():
    assert Version(1, 1).promoted(NOW_S).is_possible(NOW_S)
    assert not Version(EPOCH_MAX, 1).is_possible(NOW_S)
    assert not Version(1, SEQUENCE_MAX).is_possible(NOW_S)


def test_a_relay_cannot_add_a_site_to_what_it_tells_anyone():
    own = entry(Relay(ROOT.account, "wss://relay.example.org"))
    site = entry(Site(7, STRANGER.account, "porto"))
    signature = ROOT.sign(delimited("rmb-relay-entries-1", NETWORK.account, b"nonce", own.signature, site.signature))
    body = {"entries": [own.to_json(), site.to_json()], "signature": signature.hex()}
    assert RelayEntries.read(body, NetworkKeys(NETWORK.account), b"nonce").entries == [own]


def test_the_relays_of_an_envelope_are_limited():
    parse_envelope(Envelope(relays=["a"] * RELAYS_MAX).SerializeToString())
    with pytest.raises(InvalidPayloadData, match="at most"):
        parse_envelope(Envelope(relays=["a"] * (RELAYS_MAX + 1)).SerializeToString())


def test_a_proof_holds_only_for_its_payload():
    request = Envelope(uid="1")
    signature = ROOT.sign(proof_text(request, payload_digest(b"pay 1")))
    check_proof(request, b"pay 1", signature, ROOT.account)
    with pytest.raises(InvalidSignature):
        check_proof(request, b"pay 9", signature, ROOT.account)


@pytest.mark.parametrize("signer_named", [ROOT, STRANGER])
def test_a_stranger_cannot_begin_an_epoch_for_a_twin(signer_named):
    with pytest.raises(InvalidSignature):
        verify_epoch(epoch(STRANGER, signer_named), SOURCE, TWIN, DESTINATION, NOW_S)


def test_an_epoch_takes_only_the_key_that_was_signed():
    received = verify_epoch(epoch(ROOT, ROOT), SOURCE, TWIN, DESTINATION, NOW_S)
    received.take_key(EPOCH_KEY)
    with pytest.raises(CannotDecrypt):
        received.take_key(key_of(10))


def test_epochs_and_prekeys_cannot_be_padded_without_limit():
    with pytest.raises(InvalidSignature, match="too long"):
        verify_epoch(epoch(ROOT, ROOT) + UNKNOWN_FIELD * EPOCH_BYTES_MAX, SOURCE, TWIN, DESTINATION, NOW_S)
    with pytest.raises(InvalidSignature, match="too long"):
        read_prekey(sign_prekey(prekey(), SOURCE, ROOT) + UNKNOWN_FIELD * PREKEY_BYTES_MAX, TWIN, None, NOW_S)


@pytest.mark.parametrize("change", [{"suite": 2}, {"key": b"short"}])
def test_a_signed_prekey_of_another_kind_is_rejected(change):
    with pytest.raises(InvalidSignature, match="suite"):
        read_prekey(sign_prekey(prekey(**change), SOURCE, ROOT), TWIN, None, NOW_S)


def test_a_replayed_prekey_does_not_replace_the_present_one():
    expired = prekey(from_s=NOW_S - 9, until_s=NOW_S)
    present = prekey(from_s=NOW_S)
    ahead = prekey(from_s=NOW_S + 2 * AHEAD_S_MAX, until_s=NOW_S + 3 * AHEAD_S_MAX)
    for other in (expired, ahead):
        assert supersedes(present, other, NOW_S)
        assert not supersedes(other, present, NOW_S)
    assert not supersedes(expired, ahead, NOW_S)
