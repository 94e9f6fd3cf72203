"""The count of what waits, against a plain model of lists that services empty."""

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.queues.base import DeliveryResult
from rmb_peer.queues.lists.quotas import ENTRY_BYTES, MARKS_BYTES, WaitingLimits
from tests.support.queue_parts import new_quotas

LISTS, TWINS = st.sampled_from("abc"), st.integers(1, 3)
STEPS = st.lists(
    st.tuples(st.just("push"), LISTS, TWINS, st.integers(0, 9), st.booleans())
    | st.tuples(st.just("take"), LISTS, st.integers(1, 3))
    | st.tuples(st.just("wait"), st.integers(1, 9))
)


@given(STEPS)
def test_the_count_is_right_once_lists_were_measured(steps: list[tuple[str | int, ...]]) -> None:
    """Whatever was pushed, refused by the store, taken or over; and without lists nothing is left."""
    waiting, now_s = new_quotas(WaitingLimits()), 0
    lists: dict[str, list[tuple[int, int]]] = {}
    ends_s: dict[str, int] = {}
    for step in steps:
        match step:
            case ("push", str(name), int(twin), int(size), bool(works)):
                assert waiting.add(name, twin, size, now_s + size + 1, now_s) >= size + 1
                ends_s[name] = max(ends_s.get(name, 0), now_s + size + 1)
                if works:
                    lists.setdefault(name, []).append((twin, size))
                    waiting.pushed(name, len(lists[name]))
                else:
                    waiting.not_pushed(name, twin, size)
            case ("take", str(name), int(count)):
                del lists.get(name, [])[:count]
            case ("wait", int(passed_s)):
                now_s += passed_s
                lists = {name: items for name, items in lists.items() if ends_s[name] > now_s}
        for name in waiting.to_measure(1000, now_s):
            waiting.measured(name, len(lists.get(name, ())))
        sizes: Counter[int] = Counter()
        for items in lists.values():
            for twin, size in items:
                sizes[twin] += size + ENTRY_BYTES
        assert (waiting.bytes, waiting._of_twin) == (sizes.total(), sizes)
    waiting.to_measure(1000, now_s + 100)
    assert (waiting.bytes, len(waiting._lists)) == (0, 0)


def test_lists_that_nobody_serves_are_bounded_by_number() -> None:
    """Each has one tiny request: what the store needs for it counts."""
    waiting = new_quotas(WaitingLimits(bytes_max=1024 * 1024))
    for number in range(1024 * 1024 // 4 // ENTRY_BYTES + 1):
        refusal = waiting.refusal(f"list {number}", 7, 0)
        if refusal is None:
            waiting.add(f"list {number}", 7, 0, 60, 0)
    assert refusal is DeliveryResult.SHARE_USED
    assert waiting.refusal("list", 8, 0) is None


def test_marks_of_requests_that_live_long_count_until_they_are_over() -> None:
    """Services may take each at once: what recognises repeats stays in the store for a day."""
    waiting = new_quotas(WaitingLimits(bytes_max=4 * 1000 * MARKS_BYTES))
    for _ in range(1000):
        waiting.add("a", 7, 0, 24 * 3600, 0)
        waiting.pushed("a", 1)
        waiting.measured("a", 0)
        waiting.add("b", 8, 0, 1800, 0)
        waiting.pushed("b", 1)
    waiting.measured("b", 0)
    assert waiting.refusal("a", 7, 0) is DeliveryResult.SHARE_USED
    assert waiting.refusal("a", 8, 0) is None
    waiting.to_measure(10, 23 * 3600)
    assert waiting.bytes == 1000 * MARKS_BYTES
    waiting.to_measure(10, 26 * 3600)
    assert waiting.bytes == 0


@given(st.lists(st.tuples(st.integers(7, 9), st.lists(st.integers(0, 9000), min_size=1, max_size=4)), max_size=8))
def test_messages_that_fit_together_fit_one_by_one(batches: list[tuple[int, list[int]]]) -> None:
    together, singly = (new_quotas(WaitingLimits(60_000, 50)) for _ in range(2))
    for twin, sizes in batches:
        if together.fit_together("a", twin, sizes):
            together.add_all("a", twin, sizes, 24 * 3600, 0, True)
            for size in sizes:
                assert singly.refusal("a", twin, size) is None
                singly.add("a", twin, size, 24 * 3600, 0)
    assert (together.bytes, together._lists) == (singly.bytes, singly._lists)
