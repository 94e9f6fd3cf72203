"""Compressed responses with object data, as a subscriber receives them."""

import pytest

from rmb_peer.bridges.core.compressed_pieces import TooLarge, packed
from rmb_peer.bridges.core.fetch_window import Reservation
from rmb_peer.bridges.core.object_requests import Piece, bytes_answer
from rmb_peer.bridges.objects.sources import NotFetched, Sources
from rmb_peer.protocol.pb import bridge_pb2 as pb

TOO_LARGE = pb.BytesAnswer(too_large=True).SerializeToString()


async def fetch(answer, zstd_bytes_max=50_000):
    async def ask(*_):
        return answer

    sources = Sources("net", bytes(32), "bucket", (1,), ask, lambda _: False)
    (data,), _ = await sources.pieces([Piece(bytes(32), 0, 10_000)], Reservation(10_000, 100, zstd_bytes_max))
    return bytes(data), sources.saved_bytes


async def test_both_forms_are_understood():
    """An older publisher ignores the request for compression."""
    plain = bytes_answer([bytes(10_000)])
    assert await fetch(plain) == (bytes(10_000), 0)
    assert await fetch(packed(plain)) == (bytes(10_000), len(plain) - len(packed(plain)))
    with pytest.raises(TooLarge):
        await fetch(TOO_LARGE, 5000)


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (packed(bytes_answer([bytes(1 << 20)])), "exceeds the limit"),
        (pb.BytesAnswer(zstd=b"no frame").SerializeToString(), "damaged"),
        (packed(TOO_LARGE * 100), "no piece"),
        (TOO_LARGE, "within the requested size"),
        (b"\x12\xff", "malformed"),
    ],
    ids=range(5),
)
async def test_a_bad_response_fails_its_request(answer, reason):
    with pytest.raises(NotFetched, match=reason):
        await fetch(answer)
