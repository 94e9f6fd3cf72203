"""Objects give way to messages, on a modelled machine."""

from itertools import count
from math import inf

from rmb_peer.bridges.objects.adaptive_throttle import BYTES_PER_S_MIN, LOOK_EVERY_S, AdaptiveThrottle, Sample
from rmb_peer.bridges.objects.rate_limit import ByteRateLimiter

MIB = 1024 * 1024
FULL = 200 * MIB


def rates(messages, crowded_above):
    """Of 25 seconds; `crowded_above` has for each look the rate above which processors are short."""
    pace, now, seen = AdaptiveThrottle(messages), Sample(0, 0, 0, 0), []
    for limit in crowded_above:
        pace.look(now)
        seen.append(rate := min(FULL, pace.bytes_per_s or inf))
        step = LOOK_EVERY_S, 10, 30 if rate > limit else 1, rate * LOOK_EVERY_S
        now = Sample(*map(sum, zip(now, step, strict=True)))
    return seen


def test_nothing_is_held_back_without_messages_or_with_processors_to_spare():
    assert set(rates(lambda: 7, [0] * 100)) == set(rates(count().__next__, [inf] * 100)) == {FULL}


def test_the_rate_stays_near_what_the_machine_bears():
    assert all(30 * MIB < rate < 65 * MIB for rate in rates(count().__next__, [50 * MIB] * 100)[8:])


def test_objects_come_on_a_machine_that_others_keep_busy_and_speed_up_afterwards():
    seen = rates(count().__next__, [0] * 70 + [inf] * 30)
    assert (min(seen), seen[69], seen[-1]) == (BYTES_PER_S_MIN, BYTES_PER_S_MIN, FULL)


def test_full_speed_two_seconds_after_the_last_message():
    numbers = count()
    seen = rates(lambda: min(next(numbers), 50), [0] * 100)
    assert (seen[50], seen[58]) == (BYTES_PER_S_MIN, FULL)


async def test_what_passes_a_subscription_is_seen(monkeypatch):
    monkeypatch.setattr("rmb_peer.bridges.objects.adaptive_throttle.LOOK_EVERY_S", 0)
    common, seen = AdaptiveThrottle(int), []
    common.look = seen.append
    for size in (5, 7, 1):
        await ByteRateLimiter(within=common).take(size)
    assert [sample.passed_bytes for sample in seen] == [0, 5, 12]
