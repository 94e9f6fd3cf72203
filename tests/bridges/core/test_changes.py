"""Changes of buckets, notes in buckets, and notifications: bytes in, values out."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.bridges.core.changes import GONE, Change, decode, encode
from rmb_peer.bridges.core.errors import BadRecord
from rmb_peer.bridges.core.object_requests import BytesQuestion, ObjectsQuestion, ObjectsReply
from rmb_peer.bridges.core.parts import GROUP_BYTES, PARTS_MAX, part_bytes, pieces
from rmb_peer.bridges.core.s3_events import changed_objects
from rmb_peer.bridges.core.sidecars import Meta, meta_key, outboard_key

NUMBERS = st.integers(0, 2**64 - 1)
TEXTS = st.text(st.characters(exclude_categories=["Cs"]), max_size=20)
CHANGES = st.builds(
    Change, TEXTS, st.binary(min_size=32, max_size=32), TEXTS, NUMBERS, NUMBERS, NUMBERS, NUMBERS,
    st.just(GONE) | st.binary(min_size=32, max_size=32), TEXTS.filter(bool),
    st.lists(st.tuples(TEXTS, TEXTS), max_size=3).map(tuple),
)  # fmt: skip


@pytest.mark.slow
@given(CHANGES)
def test_a_change_has_one_form(change):
    assert decode(encode(change)) == change


@given(CHANGES, st.data())
def test_other_bytes_are_refused_or_another_change(change, data):
    """Never an error of another kind, and never the same change by other bytes."""
    good = bytearray(encode(change))
    good[data.draw(st.integers(0, len(good) - 1))] ^= data.draw(st.integers(1, 255))
    with contextlib.suppress(BadRecord):
        assert decode(bytes(good)) != change


@given(st.binary(max_size=200))
def test_noise_is_refused(data):
    for read in (decode, ObjectsQuestion.from_bytes, BytesQuestion.from_bytes, ObjectsReply.from_bytes):
        with contextlib.suppress(BadRecord):
            read(data)
    list(changed_objects(data))
    Meta.from_json(data)


def test_notes_are_those_of_rhio():
    """The files of the specification, appendix B: names, order of the fields, hash in lower-case base32."""
    own = Meta(bytes(32), 5, "a/b", "out", etag="e")
    assert own.to_json().decode().split('"')[1::4][0] == "hash"
    assert b'"hash": "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"' in own.to_json()
    assert Meta.from_json(own.to_json()) == own
    other = Meta(b"r" * 32, 5, "a/b", "out", False, b"a" * 32, b"s" * 64)
    assert Meta.from_json(other.to_json()) == other
    assert (meta_key("a/b"), outboard_key("a/b")) == (".rhio/a/b.rhio.json", ".rhio/a/b.rhio.bao4")
    assert len(meta_key("k" * 1024)) < 100


@pytest.mark.parametrize("size", [1, 16 << 20, 150 << 30, 160 << 30, 5 << 40])
def test_parts_fit_what_s3_takes(size):
    """At most 10,000, of whole groups, of 16 MiB or more."""
    length = part_bytes(size)
    assert length % GROUP_BYTES == 0 and length >= 16 << 20
    assert len(list(pieces(0, size, length))) <= PARTS_MAX


def test_notifications_name_objects():
    """As AWS and MinIO send them; keys are encoded like forms."""
    event = b'{"Records": [{"s3": {"bucket": {"name": "out"}, "object": {"key": "a+b%2Fc%C3%BC"}}}, {"s3": 1}, 7]}'
    assert list(changed_objects(event)) == [("out", "a b/cü")]
