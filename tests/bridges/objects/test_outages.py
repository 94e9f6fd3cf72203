"""Downloads on a link that fails again and again."""

import asyncio

import pytest

from rmb_peer.bridges.core import fetch_window, parts
from rmb_peer.bridges.core.object_requests import BYTES
from rmb_peer.bridges.objects import subscriber
from tests.bridges.objects import test_troubles
from tests.bridges.objects.test_troubles import noise
from tests.support.objects import becomes
from tests.support.waiting import until

pytestmark = test_troubles.pytestmark
store = test_troubles.store
three = test_troubles.three


@pytest.fixture(autouse=True)
def thin_link(monkeypatch):
    """The window is that of a thin link."""
    monkeypatch.setattr(parts, "PART_BYTES", 5 << 20)
    monkeypatch.setattr(fetch_window, "WINDOW_BYTES_MAX", 64 << 10)
    monkeypatch.setattr(subscriber, "RESUME_S_MIN", 0.05)


def cut_after(source, reader, count):
    """Cut the link from `reader` to `source` once `count` more bytes have crossed. Return an event for that."""
    end, is_cut = source.sent_bytes + count, asyncio.Event()

    def spoil(answer):
        # A request from before `reconnect` still passes through here, and must not cut the link again.
        if source.sent_bytes + len(answer) >= end and not is_cut.is_set():
            reader.cut_off = {source.twin}
            is_cut.set()
        return answer

    source.spoil = spoil
    return is_cut


def reconnect(source, reader):
    source.spoil = lambda answer: answer
    reader.cut_off = set()


@pytest.mark.ci_rows("small")
@pytest.mark.parametrize(
    ("sizes", "between_outages"),
    [([260_000], 45_000), ([1_000_000 + n for n in range(6)], 1_500_000), ([6 << 20], 1_500_000)],
    ids=["small", "more than the slots", "two parts"],
)
async def test_a_download_continues_where_it_stopped(store, three, sizes, between_outages):
    a, b, _ = three
    objects = {str(size): noise(size) for size in sizes}
    for key, content in objects.items():
        await store.put(a.bucket, key, content)
    is_cut = cut_after(a, b, between_outages)
    async with a.publishing(a.bucket), b.following(a, a.bucket, b.bucket) as follower:
        for is_last in (False, True):
            await until(is_cut.is_set)
            asked = b.asked[BYTES]
            await until(lambda asked=asked: follower.stuck and b.asked[BYTES] > asked)
            assert follower.last_error
            reconnect(a, b)
            if not is_last:
                is_cut = cut_after(a, b, between_outages)
        await becomes(store, b.bucket, objects)
        await until(lambda: follower.is_complete)
    assert a.sent_bytes < 1.3 * sum(sizes)
    assert not list((b.folder / "fetching").glob("*"))


@pytest.mark.ci_rows("small")
@pytest.mark.parametrize("after", [{}, {"k": b"small"}, {"k": noise(900_000)}], ids=["deleted", "small", "replaced"])
async def test_a_change_during_the_outage_ends_the_download(store, three, after):
    a, b, _ = three
    await store.put(a.bucket, "k", noise(1 << 20))
    cut_after(a, b, 300_000)
    async with a.publishing(a.bucket), b.following(a, a.bucket, b.bucket) as follower:
        await until(lambda: follower.stuck)
        await (store.put(a.bucket, "k", after["k"]) if after else store.delete(a.bucket, "k"))
        reconnect(a, b)
        await until(lambda: follower.is_complete)
        await becomes(store, b.bucket, after)
        await until(lambda: not list((b.folder / "fetching").glob("*")))


@pytest.mark.release
async def test_a_mirror_supplies_other_objects_while_an_interrupted_download_waits(store, three, monkeypatch):
    monkeypatch.setattr(subscriber, "MEDIUM_UNDER_WAY", 1)
    monkeypatch.setattr(subscriber, "RESUME_S_MAX", 0.05)
    a, b, c = three
    objects = {"first": noise(2 << 20), "second": noise(300_000)}
    await store.put(a.bucket, "first", objects["first"])
    cut_after(a, c, 1 << 20)
    async with a.publishing(a.bucket), c.following(a, a.bucket, c.bucket, also=(2,)) as follower:
        await until(lambda: follower.stuck)
        await store.put(a.bucket, "second", objects["second"])
        async with b.following(a, a.bucket, b.bucket, readers=None, bytes_max=1 << 20):
            await becomes(store, c.bucket, {"second": objects["second"]})
        reconnect(a, c)
        await becomes(store, c.bucket, objects)
    assert a.sent_bytes < 1.1 * (2 << 20) + 300_000


@pytest.mark.release
async def test_another_subscription_fetches_the_content_of_an_absent_source(store, three):
    a, b, c = three
    await store.put(a.bucket, "k", noise(1 << 20))
    await store.put(b.bucket, "k", noise(1 << 20))
    await store.make_bucket(other := f"{c.bucket}-other")
    cut_after(a, c, 300_000)
    async with a.publishing(a.bucket), b.publishing(b.bucket), c.following(a, a.bucket, c.bucket) as follower:
        await until(lambda: follower.stuck)
        async with c.following(b, b.bucket, other):
            await becomes(store, other, {"k": noise(1 << 20)})
