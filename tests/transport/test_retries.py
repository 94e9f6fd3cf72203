"""When a relay is dialled again."""

import pytest

from rmb_peer.transport.retries import AWAY_S_MIN, RETRY_S_FIRST, RETRY_S_MAX, STEADY_S, Retries


class Scene:
    """Pauses without jitter, and time."""

    def __init__(self) -> None:
        self.now_s = 1000.0
        self.retries = Retries(lambda: self.now_s, lambda: 0.0)

    def pauses_s(self, count: int, *, away: bool) -> list[float]:
        """So many attempts that fail at once, each after its pause."""
        pauses_s = []
        for _ in range(count):
            pauses_s.append(self.retries.pause_s(away=away))
            self.now_s += pauses_s[-1]
        return pauses_s


def test_a_relay_that_refuses() -> None:
    """The pauses double up to the longest; a connection that held begins them anew, a short one does not."""
    scene = Scene()
    assert scene.pauses_s(3, away=False) == [RETRY_S_FIRST, 2 * RETRY_S_FIRST, 4 * RETRY_S_FIRST]
    scene.retries.lost(held_s=STEADY_S / 2)
    assert scene.pauses_s(9, away=False)[-1] == RETRY_S_MAX
    scene.retries.lost(held_s=STEADY_S)
    assert scene.pauses_s(1, away=False) == [RETRY_S_FIRST]
    scene.retries.refused()
    assert scene.pauses_s(1, away=False) == [RETRY_S_MAX]


@pytest.mark.slow
def test_a_relay_that_is_away() -> None:
    """It is found within a second or a tenth of its absence, however often it was there for an instant only."""
    scene = Scene()
    for _ in range(20):
        assert max(scene.pauses_s(8, away=True)) <= AWAY_S_MIN
        scene.retries.lost(held_s=STEADY_S / 10)
    scene.now_s += 100
    assert 10 <= scene.pauses_s(1, away=True)[0] < 11
    scene.now_s += 3600
    assert scene.pauses_s(1, away=True) == [RETRY_S_MAX]
