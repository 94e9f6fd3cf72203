"""Signatures of several records at once: each is believed alone, and nothing that the author did not send."""

from hashlib import sha256

import pytest
from hypothesis import given
from hypothesis import strategies as st
from nacl.signing import SigningKey

from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.bridges.core.signatures import GROUP, ROOT, SIGNATURE_BYTES, Verifier, sign

KEY = SigningKey(bytes.fromhex("c749c4c7bca73136001520041ac8a00e138dd075da798be33d4644a69cb0c5f8"))
AUTHOR = bytes(KEY.verify_key)
RECORDS = st.lists(st.binary(max_size=40).map(lambda data: b"RB\x01" + data), min_size=1, max_size=3 * GROUP)


def test_one_record_is_signed_itself():
    (signature,) = sign(KEY, [b"RB\x01 record"])
    assert signature == KEY.sign(b"RB\x01 record").signature


def test_the_bytes_of_a_tree():
    """The form is for ever: stored signatures have it."""
    one, two, three = (sha256(b"\x00" + data).digest() for data in (b"1", b"2", b"3"))
    pair = sha256(b"\x01" + b"".join(sorted((one, two)))).digest()
    signature = KEY.sign(b"RB tree\x01" + sha256(b"\x01" + b"".join(sorted((pair, three)))).digest()).signature
    assert list(sign(KEY, [b"1", b"2", b"3"])) == [signature + two + three, signature + one + three, signature + pair]


@pytest.mark.slow
@given(RECORDS, st.randoms(use_true_random=False))
def test_each_record_is_believed_alone_and_in_any_order(records, random):
    signed = list(zip(records, sign(KEY, records), strict=True))
    random.shuffle(signed)
    verifier = Verifier(AUTHOR)
    for data, signature in signed:
        Verifier(AUTHOR).check(data, signature)
        verifier.check(data, signature)


@given(RECORDS, st.data())
def test_a_changed_record_or_signature_is_not_believed(records, draw):
    place = draw.draw(st.integers(0, len(records) - 1))
    data, signature = records[place], list(sign(KEY, records))[place]
    whole = signature + data
    at = draw.draw(st.integers(0, len(whole) - 1))
    changed = whole[:at] + bytes([whole[at] ^ draw.draw(st.integers(1, 255))]) + whole[at + 1 :]
    verifier = Verifier(AUTHOR)
    verifier.check(data, signature)
    with pytest.raises(BadRecord):
        verifier.check(changed[len(signature) :], changed[: len(signature)])


@given(st.binary(max_size=200), st.binary(max_size=400))
def test_noise_is_refused(data, signature):
    with pytest.raises(BadRecord):
        Verifier(AUTHOR).check(data, signature)


def test_a_root_is_no_record():
    """What leads to a signed root is not believed in place of a record, nor a root that is sent as one."""
    records = [b"RB\x01 one", b"RB\x01 two"]
    first, _ = sign(KEY, records)
    leaves = b"".join(sorted(sha256(b"\x00" + data).digest() for data in records))
    for data in (leaves, b"\x01" + leaves, ROOT + sha256(b"\x01" + leaves).digest()):
        for signature in (first, first[:SIGNATURE_BYTES]):
            with pytest.raises(BadRecord):
                Verifier(AUTHOR).check(data, signature)
