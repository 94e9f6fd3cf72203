"""The limits on the pieces that a receiver keeps."""

from collections import Counter

from rmb_peer.protocol import pieces
from rmb_peer.protocol.pieces import PayloadId, Pieces


def test_an_abandoned_payload_makes_room_for_the_next_of_its_queue():
    kept = Pieces(counts := Counter())
    first = PayloadId(1, 1, 1, 100, b"", True)
    others = {first._replace(source=2), first._replace(series=2), first._replace(signer=b"x"), first._replace(number=9)}
    for one in (*others, first, second := first._replace(number=2, size_bytes=200)):
        kept.begin(one, 0)
    assert (set(kept.payloads), counts) == ({*others, second}, {pieces.DROPPED: 1})


def test_what_is_kept_is_bounded_and_what_is_dropped_is_counted():
    counts = Counter()
    kept = Pieces(counts)

    def begin(source, number, now_s=0):
        return kept.begin(PayloadId(source, number, 1, 16 * 2**20, b"", True), now_s)

    assert [bool(begin(1, number)) for number in range(3)] == [True, True, False]
    active, concluded, *others = (begin(source, 1) for source in range(2, 9))
    assert list(map(bool, others)) == [True] * 4 + [False]
    assert concluded
    kept.conclude(PayloadId(3, 1, 1, 16 * 2**20, b"", True), 0)
    assert begin(9, 1)
    assert counts == {pieces.DECLINED: 2}
    kept.add(PayloadId(2, 1, 1, 16 * 2**20, b"", True), active, 0, b"x", 1)
    assert begin(10, 1, pieces.IDLE_S_MIN)
    assert [one.source for one in kept.payloads] == [2, 10]
    kept.expire(pieces.IDLE_S_MAX + 1)
    assert ([one.source for one in kept.payloads], counts[pieces.DROPPED]) == ([10], 8)


def test_the_sites_of_a_partner_share_one_quota():
    kept = Pieces(Counter(), lambda twin: -1 if twin > 100 else twin)
    names = [PayloadId(source, 1, 1, pieces.SENDER_BYTES_MAX // 2, b"", True) for source in (101, 102, 103, 1)]
    assert [bool(kept.begin(one, 0)) for one in names] == [True, True, False, True]
    kept.drop(names[0])
    assert kept.begin(names[2], 0)
