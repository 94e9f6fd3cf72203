"""Dead letters that other twins cause: a quarter of the room for each, every day anew."""

from rmb_peer.gateway.receiving.dead_letter_quota import DAY_S, DeadLetterQuota
from rmb_peer.queues.dead.dead_letters import DeadLetterLimits
from rmb_peer.queues.keys import DEAD_ENTRIES_MAX


def test_a_quarter_by_number_and_by_bytes() -> None:
    """One twin cannot push out the letters of others."""
    now_s = 0.0
    room = DeadLetterQuota(DeadLetterLimits(bytes_max=400_000), lambda: now_s)
    assert [room.take(7, 40) for _ in range(DEAD_ENTRIES_MAX // 4 + 1)].count(False) == 1
    assert [room.take(8, 60_000) for _ in range(3)] == [True, False, False]
    assert room.take(8, 40_000)
    assert room.take(9, 200_000), "a single one may always be kept"
    now_s = DAY_S
    assert room.take(7, 40) and room.take(8, 60_000)


def test_without_a_limit_on_bytes() -> None:
    """Only the number counts."""
    room = DeadLetterQuota(DeadLetterLimits(0, 0), lambda: 0.0)
    assert all(room.take(7, 10**9) for _ in range(DEAD_ENTRIES_MAX // 4))
    assert not room.take(7, 1)
