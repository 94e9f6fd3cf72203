"""A subscription neither reads nor doubts what others have written to its target."""

import time
from collections import Counter
from functools import partial

import pytest

from rmb_peer.bridges.configuration.subscription import Subscription
from rmb_peer.bridges.core.positions import Step
from rmb_peer.bridges.core.progress import as_restored
from rmb_peer.bridges.messages.stream_copy import StreamCopy
from rmb_peer.bridges.nats.target import NotStored, Target
from rmb_peer.bridges.nats.target_reader import StreamPosition
from tests.bridges.test_beginnings import copied_through
from tests.bridges.test_changed_filters import sites as sites
from tests.support.nats import make_stream

pytestmark = pytest.mark.slow


@pytest.fixture
def searched(monkeypatch):
    """The payloads that searches have read from the target."""
    payloads = []
    messages_since = Target.messages_since

    async def recording(*arguments):
        for message in [one async for one in messages_since(*arguments)]:
            payloads.append(message.payload)
            yield message

    monkeypatch.setattr(Target, "messages_since", recording)
    return payloads


async def test_a_start_a_retry_and_a_clean_restart_read_nothing(sites, searched):
    write = sites.here.connection.request
    await write("s.b", b"other subject")
    await sites.say("a0")
    async with sites.following("s.a") as follower:
        await copied_through(sites, follower, 1)
        await write("s.a", b"before a retry")
        async with follower.paused("S") as copy:
            await copy.load()
        await sites.say("a1")
        await copied_through(sites, follower, 2)
        await write("s.a", b"before the stop")
    async with sites.following("s.a"):
        assert not searched


@pytest.mark.ci_rows("config0")
@pytest.mark.parametrize(
    "config", [{}, {"retention": "workqueue"}, {"subject_transform": {"src": "s.>", "dest": "t.>"}}]
)
async def test_copies_after_an_outdated_clean_stop_are_found(sites, config):
    await sites.here.connection.api("STREAM.DELETE.T")
    await make_stream(sites.here.connection, "T", "s.>", **config)
    states = []
    for number in range(3):
        await sites.say(f"a{number}")
        async with sites.following("s.a"):
            assert sites.published() == 1
        states.append(dict(sites.saved))
        sites.saved.update(states[0])


@pytest.mark.parametrize("is_restored", [False, True])
async def test_a_further_subscription_announces_repeats_only_after_a_restore_of_the_site(sites, is_restored):
    await sites.say("a0")
    async with sites.following("s.a"):
        await sites.take("a0")
    if is_restored:
        sites.saved.update({name: as_restored(text) for name, text in sites.saved.items()})
    async with sites.following("s.b") as follower:
        assert follower.counts["may be repeated"] == is_restored


@pytest.mark.parametrize("then", ["a message", "a retry", "a restart"])
async def test_a_target_that_lacked_the_subject_at_the_start_is_searched_before_a_write(sites, searched, then):
    states = []
    for number in range(2):
        await sites.say(f"a{number}")
        async with sites.following("s.a"):
            assert sites.published() == 1
        states.append(dict(sites.saved))
    sites.saved.update(states[0])
    api = sites.here.connection.api
    config = (await api("STREAM.INFO.T"))["config"]
    await api("STREAM.UPDATE.T", config | {"subjects": ["other"]})
    subscription = Subscription(sites.there.author, (sites.there.twin,), "s.a")
    new_copy = partial(StreamCopy, subscription, "S", Target(sites.here.connection), sites.saved, Counter(), time.time)
    copy = new_copy()
    await copy.load()
    await api("STREAM.UPDATE.T", config)

    if then == "a message":
        record = (await sites.here.records("T"))[-1]
        made = Step(copy.progress.position, [record], copy.progress.position)
        with pytest.raises(NotStored, match="takes these subjects again"):
            await copy.store(made, {record.sequence: bytes(64)}, from_author=True)
    if then == "a restart":
        await copy.close()
        copy = new_copy()
    await copy.load()
    assert searched == [b"a1"]


@pytest.mark.parametrize("retention", ["limits", "workqueue"])
async def test_a_search_finds_the_subjects_that_the_target_no_longer_takes(sites, retention):
    connection = sites.here.connection
    await make_stream(connection, "U", "u.>", retention=retention)
    for subject in ("u.a", "u.b"):
        await connection.request(subject, b"")
    config = (await connection.api("STREAM.INFO.U"))["config"]
    await connection.api("STREAM.UPDATE.U", config | {"subjects": ["u.a"]})
    found = Target(connection).messages_since(StreamPosition("U", 0), "u.>")
    assert [one.subject async for one in found] == ["u.a", "u.b"]
