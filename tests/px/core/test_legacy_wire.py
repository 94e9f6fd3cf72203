"""The bytes of the original px, as its own types print them."""

import hashlib

import pytest

from rmb_peer.px.core.legacy_wire import (
    BYTES_MAX,
    PAXOS,
    GuestMessage,
    NotUnderstood,
    OwnPaxos,
    Ping,
    Pong,
    Splitter,
    decode,
    encode,
)

ODD = '\0\1\b\t\n\x0b\x0c\r\x1f "q" \\ / \x7f\x80\u00e9\u2028\u20ac\U0001f600'
VECTORS = [
    (Ping(1, "are you there?"), 88, "aeadb9853a443e21fe52bab4efa586d892a99d7bac449aaf3127f561630501ca"),
    (Pong(1, "yes"), 77, "06ce35d2fe55febd6fe8145e5c7e6f076d33022848b7d2de42caaa6679cbb429"),
    (Ping(2**64 - 1, ""), 93, "2b1d5c6e436459a70c2ef96b4188a72870ca69330016fa04d791e91c3dd2353d"),
    (Ping(0, ODD), 135, "9af6404cd84f932aca24bd10a60cb665e74d00e76e8d71929b5072255a357a76"),
]


@pytest.mark.parametrize(("content", "length", "digest"), VECTORS)
def test_the_same_bytes_as_the_original(content, length: int, digest: str) -> None:
    """And back."""
    message = GuestMessage("alpha", "beta", content)
    data = encode(message)
    assert (len(data), hashlib.sha256(data).hexdigest()) == (length, digest)
    assert decode(data[:-1]) == message


@pytest.mark.parametrize(
    "text",
    [
        ' { "content" : {"Ping":{"message":"are you there?","seqnum":1,"x":0}}, "to":"beta","from":"alpha", "y":[] } ',
        '["alpha","beta",{"Ping":[1,"are you there?"]}]',
        '{"from":"\\u0061lpha","to":"beta","content":{"Ping":{"seqnum":1,"message":"are you there?"}}}',
    ],
)
def test_other_ways_to_write_the_same(text: str) -> None:
    """The original takes them."""
    assert decode(text.encode()) == GuestMessage("alpha", "beta", VECTORS[0][0])


PING = '{"from":"a","to":"b","content":{"Ping":{"seqnum":%s,"message":"%s"}}}'


@pytest.mark.parametrize(
    "text",
    [
        '{"from":"a","content":{"Ping":{"seqnum":1,"message":""}}}',
        '{"from":"a","from":"a","to":"b","content":{"Ping":{"seqnum":1,"message":""}}}',
        '{"from":"a","to":"b","content":{"Hello":{}}}',
        '{"from":"a","to":"b","content":{"Ping":{"seqnum":1,"message":""},"Pong":{"seqnum":1,"message":""}}}',
        *(PING % (number, "") for number in ('"1"', "1.0", "-1", "18446744073709551616", "true", "NaN")),
        PING % (1, "\\ud83d"),
        PING % (1, "") + " x",
        PING % (1, "") * 2,
        "null",
        "",
        "[" * 100_000,
    ],
)
def test_what_the_original_refuses(text: str) -> None:
    """With one kind of error."""
    with pytest.raises(NotUnderstood):
        decode(text.encode())


def test_its_paxos_is_recognised() -> None:
    """To be told once, and never answered."""
    for kind in PAXOS:
        data = b'{"from":"a","to":"b","content":{"%s":{"ballot":{"leader":"a","number":3}}}}' % kind.encode()
        assert decode(data).content == OwnPaxos(kind)
    with pytest.raises(NotUnderstood):
        encode(GuestMessage("a", "b", OwnPaxos(PAXOS[0])))


def test_a_stream_is_cut_at_the_carriage_returns() -> None:
    """Noise, empty and endless messages are skipped, and the next one is read."""
    text = b'\r\rnoise\r{"from":"beta","to":"x","content":{"Ping":{"seqnum":3,"message":""}}}\r'
    for cut in range(len(text)):
        splitter = Splitter()
        assert splitter.feed(text[:cut]) + splitter.feed(text[cut:]) == [GuestMessage("beta", "x", Ping(3, ""))]
    splitter = Splitter()
    for _ in range(3):
        assert splitter.feed(b"x" * BYTES_MAX) == []
    assert splitter.feed(b"x\r" + encode(GuestMessage("a", "b", Ping(1, "")))) == [GuestMessage("a", "b", Ping(1, ""))]
