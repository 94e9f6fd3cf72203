"""Fields are counted on the wire, and the count agrees with the protobuf library about what is a message."""

from contextlib import suppress

import pytest
from google.protobuf.message import DecodeError
from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.protocol.bounded_parser import UNCOUNTED_BYTES_MAX, BoundedParser, TooManyFields, why_unreadable
from rmb_peer.protocol.large_fields import head_of
from rmb_peer.protocol.leb128 import unsigned
from rmb_peer.protocol.pb import durable_pb2, gossip_pb2, paxos_pb2

Batch = durable_pb2.Batch


def delimited(number, content):
    return head_of(number, len(content)) + content


def assert_counts(kind, data, count, **options):
    BoundedParser(kind, count, **options).check(data)
    with pytest.raises(TooManyFields, match=f"more than {count - 1} fields"):
        BoundedParser(kind, count - 1, **options).check(data)


@pytest.mark.parametrize(
    ("kind", "data", "count"),
    [
        pytest.param(Batch, b"\x22\x00" * 5, 5, id="repeated"),
        pytest.param(Batch, b"\xa2\x80\x00\x82\x00\x08\x01" * 5, 10, id="padded tag and length"),
        pytest.param(Batch, delimited(3, b"\x10\x01") * 5, 10, id="singular"),
        pytest.param(Batch, b"\xf8\x07\x00" * 5, 5, id="unknown"),
        pytest.param(Batch, delimited(4, delimited(4, b"\x08\x01" * 99)), 2, id="bytes are not read"),
        pytest.param(durable_pb2.Ack, delimited(2, bytes(5)), 6, id="packed"),
        pytest.param(durable_pb2.Ack, b"\x10\x01" * 5, 5, id="not packed"),
        pytest.param(gossip_pb2.Publication, delimited(7, delimited(7, b"\x3a\x00" * 5)), 7, id="recursive"),
    ],
)
def test_every_occurrence_counts(kind, data, count):
    kind.FromString(data)
    assert_counts(kind, data, count)


def test_embedded_messages_count_and_items_have_their_own_limit():
    entry = paxos_pb2.Entry(batch={"messages": [{}] * 3}).SerializeToString()
    data, embedded = paxos_pb2.Chosen(entries=[entry] * 2).SerializeToString(), {"Chosen.entries": paxos_pb2.Entry}
    assert_counts(paxos_pb2.Chosen, data, 10, embedded=embedded)
    BoundedParser(paxos_pb2.Chosen, 10, {"Batch.messages": 6}, embedded).check(data)
    with pytest.raises(TooManyFields, match=r"more than 5 of Batch\.messages"):
        BoundedParser(paxos_pb2.Chosen, 10, {"Batch.messages": 5}, embedded).check(data)


def test_only_large_messages_are_counted_and_counting_stops_at_the_limit():
    parser, small = BoundedParser(Batch, 10), b"\x08\x01" * (UNCOUNTED_BYTES_MAX // 2)
    assert parser.parse(small).version == 1
    with pytest.raises(TooManyFields) as caught:
        parser.parse(memoryview(small + b"\xff"))
    assert why_unreadable(caught.value, "it") == "it exceeds a limit: the message has more than 10 fields"


@pytest.mark.parametrize("data", [b"\x08", b"\x08\x80", b"\x22\x03\x08\x01", b"\x11\x00", b"\x7b\x7c", b"\xff" * 12])
def test_malformed_fields_and_groups_are_rejected(data):
    with pytest.raises(DecodeError) as caught:
        BoundedParser(Batch, 10).check(data)
    assert why_unreadable(caught.value, "it") == "it is malformed"


NUMBERS = st.sampled_from([6, 15, 16, 2047, 2048, 2**29 - 1])
FIELDS = st.one_of(
    st.builds(lambda number, value: unsigned(number << 3) + unsigned(value), NUMBERS, st.integers(0, 2**64 - 1)),
    st.builds(lambda number, value: unsigned(number << 3 | 1) + value, NUMBERS, st.binary(min_size=8, max_size=8)),
    st.builds(lambda number, value: unsigned(number << 3 | 5) + value, NUMBERS, st.binary(min_size=4, max_size=4)),
    st.builds(delimited, NUMBERS, st.sampled_from([0, 1, 127, 128, 300, 16_383, 16_384]).map(bytes)),
)


@given(st.lists(FIELDS, max_size=6), st.lists(FIELDS, max_size=6))
def test_fields_of_every_wire_type_and_size_are_counted_once(outer, inner):
    data = b"".join([delimited(3, b"".join(inner)), *outer])
    Batch.FromString(data)
    assert_counts(Batch, data, 1 + len(inner) + len(outer))


@given(st.binary(max_size=40))
def test_noise_causes_only_decode_errors(data):
    with suppress(DecodeError):
        BoundedParser(gossip_pb2.Publication, 10).check(data)
