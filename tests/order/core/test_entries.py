"""Messages as entries of the log."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.order.core.entries import DATA_BYTES_MAX, Assembly, Message, behind_parts, decode, encode, split
from rmb_peer.protocol.errors import MessageTooLarge


def message(data: bytes) -> Message:
    return Message("g", 7, "line\nbreak", None, data)


def test_the_stored_form() -> None:
    """Logs outlive releases."""
    entry = b'rmb-order/1 {"grp":"g","src":7,"ref":"line\\nbreak","shm":null,"large":null}\n\xff\n'
    assert encode(message(b"\xff\n")) == entry
    assert decode(entry) == message(b"\xff\n")


@pytest.mark.slow
@given(st.binary(min_size=500, max_size=2000), st.integers(200, 500), st.integers(200, 500), st.randoms())
def test_parts_are_found_among_those_of_another_sender(data, limit, other_limit, random) -> None:
    """Also when that one sends the same data, cut at other places, and was in the middle of it."""
    parts, head = split(message(data), limit)
    last = encode(behind_parts(head, 2**62))
    assert max(map(len, [*parts, last])) <= limit
    senders = [parts, split(message(data), other_limit)[0][1:], split(message(data + b"x"), limit)[0]]
    assembly = Assembly(decode(last).data)
    while parts:
        assembly.add(random.choice([left for left in senders if left]).pop(0))
    assert assembly.data() == data


def test_data_that_is_changed_or_incomplete_is_none() -> None:
    """The hash decides."""
    parts, head = split(message(bytes(1000)), 400)
    for found in (parts[1:], parts[:-1], [parts[0][:-1] + b"x", *parts[1:]]):
        assembly = Assembly(head.data)
        for part in found:
            assembly.add(part)
        assert assembly.data() is None


def test_the_limits() -> None:
    """The largest that passes, and the first that does not."""
    assert len(split(message(bytes(DATA_BYTES_MAX)), 1 << 20)[0]) == 17
    with pytest.raises(MessageTooLarge, match="may have at most 16777216 bytes"):
        split(message(bytes(DATA_BYTES_MAX + 1)), 1 << 20)
    with pytest.raises(MessageTooLarge, match="message_bytes_max"):
        split(message(b""), 10)


@pytest.mark.parametrize(
    "head", [b"", b"[]", b'{"grp":1}', b'{"grp":"g","src":7,"ref":null,"shm":null,"large":["",99999999999,1]}']
)
def test_what_others_wrote_is_no_message(head: bytes) -> None:
    """Any program may write into the same log."""
    assert decode(head) is None
    assert decode(b"rmb-order/1 " + head + b"\n") is None
