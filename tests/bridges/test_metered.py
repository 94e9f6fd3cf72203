"""Subscriptions on a link that is paid by volume: few, long polls, and timeouts that allow for them."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from rmb_peer.bridges.configuration.subscription import Publication, Subscription
from rmb_peer.bridges.core.requests import WAIT_S_MAX, MessagesRequest
from rmb_peer.bridges.messages import subscriber
from rmb_peer.bridges.nats.target import Target
from rmb_peer.bridges.objects import change_feed
from rmb_peer.bridges.objects.sources import Sources
from rmb_peer.bridges.state.positions import FilePositions
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.support.bridges import NETWORK, new_follower, sides
from tests.support.nats import make_stream
from tests.support.waiting import until


@pytest.mark.ci_rows("False-waits_s0")
@pytest.mark.slow
@pytest.mark.parametrize(("metered", "waits_s"), [(False, [subscriber.WAIT_S] * 2), (True, [WAIT_S_MAX])])
async def test_the_open_requests_of_an_idle_stream(tmp_path, metered, waits_s):
    polls = []

    async def ask(twin, command, payload, timeout_s):
        if wait_s := MessagesRequest.from_bytes(payload).wait_s:
            polls.append((wait_s, timeout_s))
        return await b.ask(twin, command, payload, timeout_s)

    async with sides(tmp_path) as (a, b):
        for side in (a, b):
            await make_stream(side.connection, "S", "s.>", storage="memory")
        a.publish(Publication("s.>", "S", None))
        wanted, positions = Subscription(a.author, (a.twin,), "s.>"), FilePositions(tmp_path / "positions.json")
        follower = new_follower(wanted, ask, Target(b.connection), positions, metered=metered)
        running = asyncio.create_task(follower.run())
        try:
            await until(lambda: polls and not follower.last_error)
            assert [wait_s for wait_s, _ in polls] == waits_s
            assert all(timeout_s >= wait_s + subscriber.RESPONSE_TIMEOUT_S for wait_s, timeout_s in polls)
            await a.say("s.a", b"news")
            await b.until_stored("S", 1)
        finally:
            await end_tasks([running])


@pytest.mark.parametrize(("metered", "timeout_s"), [(False, 20), (True, 72)])
async def test_a_longer_poll_of_a_bucket_does_not_count_as_a_stall(metered, timeout_s):
    async def ask(twin, command, payload, given_s):
        assert given_s == timeout_s
        assert not metered or sources.longest_wait_s == 0
        raise TimeoutError

    sources = Sources(NETWORK, bytes(32), "files", (1,), ask, lambda twin: False)
    notes = SimpleNamespace(number=0, incarnation_ns=0, run=0)
    feed = change_feed.BucketChangeFeed(
        sources, notes, lambda: None, before_recording=AsyncMock(), deletions=None, metered=metered
    )
    with pytest.raises(TimeoutError):
        await feed.ask_author(wait=True)


async def test_a_rename_shortens_only_its_first_polls():
    waits_s = []

    async def request_changes(twin, question):
        waits_s.append(question.wait_s)
        raise TimeoutError

    sources = Sources(NETWORK, bytes(32), "files", (1,), AsyncMock(), lambda twin: False)
    notes, deletions = SimpleNamespace(number=0, incarnation_ns=0, run=0), SimpleNamespace(limit="50%")
    feed = change_feed.BucketChangeFeed(sources, notes, lambda: None, before_recording=AsyncMock(), deletions=deletions)
    feed._request_changes = request_changes
    for is_renaming in [True] * 6 + [False, True]:
        deletions.awaits_successors = is_renaming
        with pytest.raises(TimeoutError):
            await feed.ask_author(wait=True)
    assert waits_s == [0.5, 1, 2, 4, 8, 8, 8, 0.5]
