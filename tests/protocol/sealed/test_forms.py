"""Every signed and sealed form against its vector; whatever is changed in one is refused (spec sealed 2 to 7)."""

import json
from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.protocol.address import Address
from rmb_peer.protocol.envelope import destination_of, parse_envelope, source_of
from rmb_peer.protocol.errors import CannotDecrypt, CannotEncrypt, InvalidSignature, PeerError
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.pb.sealed_pb2 import Epoch, Prekey
from rmb_peer.protocol.sealed import epochs
from rmb_peer.protocol.sealed.messages import NONCE, open_box, payload_of, seal_body, seal_message
from rmb_peer.protocol.sealed.prekeys import public_key_of, read_prekey, sign_prekey
from rmb_peer.protocol.sealed.proofs import check_proof
from rmb_peer.protocol.twin import Twin
from tests.support.envelopes import changed
from tests.support.hosted_registry import signer
from tests.support.sealed_vectors import NOW, sha, vectors

STORED = json.loads((Path(__file__).parents[2] / "vectors" / "sealed.json").read_text())
VECTOR = {name: bytes.fromhex(text) for name, text in STORED.items()}
MESSAGES = ("request", "error", "body", "shared body")
KEY = signer("alice", "ed25519")
ALICE, FROM, TO = Twin(7, KEY.account, frozenset(), None), Address(7, "web"), Address(42)
OURS = Prekey(
    suite=1,
    key=public_key_of(sha(b"alice's prekey")),
    from_s=NOW,
    until_s=NOW + 129_600,
    least_format=1,
    signer=KEY.account,
)
THEIRS = Prekey(key=public_key_of(sha(b"bob's prekey")))


def opened(data, sender=ALICE):
    envelope = parse_envelope(data)
    epoch = epochs.verify_epoch(envelope.epoch, source_of(envelope), sender, destination_of(envelope), NOW)
    epoch.unlock(sha(b"bob's prekey"), destination_of(envelope))
    body = envelope.cipher
    box = open_box(envelope, envelope.WhichOneof("message"), epoch)
    return envelope, box, payload_of(box, body)


@pytest.fixture
def fixed_hpke(monkeypatch):
    """The library takes its own randomness."""
    monkeypatch.setattr(epochs, "seal_key", lambda *_: Epoch.FromString(VECTOR["epoch"]).sealed_key)


def test_the_vectors_are_what_the_second_implementation_makes():
    assert vectors() == STORED


def test_a_prekey():
    assert sign_prekey(OURS, FROM, KEY) == VECTOR["prekey"]
    assert read_prekey(VECTOR["prekey"], ALICE, "web", NOW) == OURS


@pytest.mark.parametrize(
    ("twin", "session"),
    [(ALICE, None), (ALICE, ""), (replace(ALICE, id=8), "web"), (replace(ALICE, account=sha(b"")), "web")],
)
def test_a_prekey_is_of_one_session_of_one_twin(twin, session):
    with pytest.raises(InvalidSignature):
        read_prekey(VECTOR["prekey"], twin, session, NOW)


def test_every_byte_of_a_prekey_counts():
    for data in with_one_bit_changed(VECTOR["prekey"]):
        with pytest.raises(InvalidSignature):
            read_prekey(data, ALICE, "web", NOW)


def test_what_was_hidden_comes_back():
    request, box, payload = opened(VECTOR["request"])
    assert (request.request.command, request.schema, request.tags) == ("vm.start", "text/plain", "a,fail-fast")
    assert (request.traceparent, box.once, payload) == ("trace", b"o" * 16, b"hello")
    assert check_proof(request, payload, box.proof, KEY.account)["signature"] == STORED["proof"]
    error, _, payload = opened(VECTOR["error"])
    assert (error.error.code, error.error.message, error.HasField("schema"), payload) == (404, "no such vm", False, b"")
    assert opened(VECTOR["body"])[2] == opened(VECTOR["shared body"])[2] == b"hello"


@pytest.mark.parametrize("name", MESSAGES)
def test_we_seal_the_same_bytes(name, fixed_hpke):
    envelope, box, payload = opened(VECTOR[name])
    envelope.once = box.once
    if "body" in name:
        payload = seal_body(payload, sha(b"body"), shared="shared" in name)
    epoch = epochs.begin_epoch(sha(b"epoch"), KEY, FROM, OURS, TO, THEIRS, NOW)
    assert seal_message(envelope, payload, epoch, envelope.signature[NONCE], box.proof) == VECTOR[name]


def with_one_bit_changed(data):
    return [data[:at] + bytes([byte ^ 1 << at % 8]) + data[at + 1 :] for at, byte in enumerate(data)]


@pytest.mark.slow
@pytest.mark.parametrize("name", MESSAGES)
def test_every_byte_of_a_message_counts(name):
    for data in with_one_bit_changed(VECTOR[name]):
        with pytest.raises(PeerError):
            opened(data)


@given(st.sampled_from(MESSAGES), st.data())
def test_a_changed_message_is_refused_or_means_the_same(name, data):
    try:
        result = opened(data.draw(changed(VECTOR[name])))
    except PeerError:
        return
    assert result == opened(VECTOR[name])


TEXTS = ("uid", "tags", "schema", "federation", "traceparent", "source.connection", "request.command")
BYTES = ("signature", "epoch", "box", "cipher", "plain", "once", "prekey")


@given(st.sampled_from(MESSAGES), st.permutations(TEXTS) | st.permutations(BYTES), st.integers(1, 40))
def test_a_moved_boundary_is_refused(name, order, count):
    envelope = parse_envelope(VECTOR[name])
    places = [(getattr(envelope, path.rpartition(".")[0], envelope), path.rpartition(".")[2]) for path in order]
    giver = next(place for place in places if getattr(*place))
    taker = places[places.index(giver) - 1]
    value, other = getattr(*giver), getattr(*taker)
    setattr(*giver, value[:-count])
    setattr(*taker, value[-count:] + other)
    with pytest.raises(PeerError):
        opened(envelope.SerializeToString())


@pytest.mark.parametrize(
    "more",
    [
        Envelope(response={}),
        Envelope(once=b"x" * 16),
        Envelope(cipher=b"x"),
        Envelope(relays=["a"]),
        Envelope(schema=""),
    ],
)
def test_nothing_can_be_added_or_relabelled(more):
    with pytest.raises(CannotDecrypt):
        opened(VECTOR["request"] + more.SerializeToString())


def test_a_relay_may_write_the_fields_in_another_order():
    again = parse_envelope(VECTOR["body"]).SerializeToString()
    assert again != VECTOR["body"]
    assert opened(again)[2] == b"hello"


def test_one_receiver_cannot_forge_a_shared_body_for_another():
    envelope = parse_envelope(VECTOR["shared body"])
    envelope.cipher = seal_body(b"forged", sha(b"body"), shared=False).sealed
    with pytest.raises(CannotDecrypt):
        opened(envelope.SerializeToString())


def test_nobody_can_sign_a_sealed_key_as_their_own(fixed_hpke):
    other = signer("mallory")
    prekey = Prekey(suite=1, key=OURS.key, signer=other.account)
    epoch = epochs.begin_epoch(sha(b"epoch"), other, Address(8), prekey, TO, THEIRS, NOW)
    with pytest.raises(CannotDecrypt, match="cannot decrypt the epoch key"):
        opened(epoch.outer, Twin(8, other.account, frozenset(), None))


@pytest.mark.parametrize("after_s", [-1, 600])
def test_a_stolen_epoch_key_serves_only_its_ten_minutes(after_s):
    epoch = epochs.begin_epoch(sha(b"epoch"), KEY, FROM, OURS, TO, THEIRS, NOW)
    with pytest.raises(CannotDecrypt, match="outside its epoch"):
        opened(seal_message(Envelope(timestamp=NOW + after_s, response={}), b"", epoch, bytes(12), b""))


def test_a_prekey_of_small_order():
    with pytest.raises(CannotEncrypt):
        epochs.begin_epoch(sha(b"epoch"), KEY, FROM, OURS, TO, Prekey(key=bytes(32)), NOW)
