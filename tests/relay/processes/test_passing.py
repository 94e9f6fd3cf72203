"""Envelopes between relay processes on real servers: what they cost, and what happens when something fails."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from relay.app import RelayApp
from relay.delivery import passing_channels, passing_link
from relay.store.settings import Timing
from rmb_peer.protocol.link.outcomes import OutcomeCode
from tests.support.link_client import LinkClient, link_client
from tests.support.many_relays import ManyRelays, many_relays
from tests.support.relay import next_is_marker, receive, request
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

TWINS = range(1, 41)
TIMING = Timing(beat_s=0.1, life_s=600.0, check_s=0.05)


def keep_links(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a stall of a loaded machine from ending a link, or from sending an envelope through a mailbox."""
    for name in ("passing.LOCATE_S_MAX", "passing_channels.SILENT_S", "passing_link.SILENCE_TICKS"):
        monkeypatch.setattr(f"relay.delivery.{name}", 600)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared_relays(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[ManyRelays]:
    with pytest.MonkeyPatch.context() as monkeypatch:
        keep_links(monkeypatch)
        async with many_relays(tmp_path_factory.mktemp("passing"), 3, *TWINS, timing=TIMING) as relays:
            yield relays


@pytest_asyncio.fixture(loop_scope="module")
async def relays(shared_relays: ManyRelays) -> ManyRelays:
    await linked(shared_relays.apps)
    return shared_relays


async def linked(apps: Sequence[RelayApp], shards: int = 1) -> None:
    """Wait until each process has a link to each other one on every shard."""
    expected = [shards] * (len(apps) - 1)
    await until(lambda: all([len(links) for links in app.passing.links.values()] == expected for app in apps))


async def calls(*servers: Any) -> Counter[str]:
    """Return how often the servers have run each command, including those in scripts."""
    counts: Counter[str] = Counter()
    for server in servers:
        for name, stats in (await server.info("commandstats")).items():
            counts[name.removeprefix("cmdstat_")] += stats["calls"]
    return counts


async def stream(sender: LinkClient, source: int, destination: int, uids: Sequence[str]) -> None:
    """Send envelopes a few at a time, and wait until all have been accepted."""
    for uid in uids:
        await sender.send(request(source, destination, uid))
        await asyncio.sleep(0)
    for uid in uids:
        assert (await sender.outcome(uid)).ending is not OutcomeCode.REFUSED


async def arrive(uids: Sequence[str], *receivers: LinkClient) -> list[str]:
    """Wait for the envelopes, and return them in the order of their first arrival."""

    def first_seen() -> list[str]:
        wanted = set(uids)
        return list(dict.fromkeys(uid for receiver in receivers for uid in receiver.got if uid in wanted))

    await until(lambda: len(first_seen()) == len(uids))
    return first_seen()


def named(prefix: str, count: int) -> list[str]:
    return [f"{prefix}{number}" for number in range(count)]


@pytest.mark.release
async def test_an_envelope_costs_two_publications_and_an_idle_session_nothing(relays: ManyRelays) -> None:
    """One envelope at a time is the worst case. Only the first needs the presence entry."""
    async with link_client(relays.at(0), 1) as sender, link_client(relays.at(1), 2) as receiver:
        await receiver.warm()
        await sender.warm()
        await until(lambda: not any(app.presence._links_changed or app.presence._checking for app in relays.apps))
        for app in relays.apps:
            await app.mailboxes.idle()
        loop, before, passed = asyncio.get_running_loop(), await calls(relays.store), relays.apps[0].metrics.passed
        began_s = loop.time()
        for uid in named("m", 50):
            await sender.send(request(1, 2, uid))
            assert (await sender.outcome(uid)).ending is OutcomeCode.AT_PEER
        used = await calls(relays.store) - before
        probes = 3 * (1 + int((loop.time() - began_s) / passing_channels.PROBE_S))
        assert 100 <= used["publish"] <= 100 + probes
        assert used["xadd"] == used["xrange"] == used["expire"] == 0  # a check of a session would renew its entry
        assert receiver.got == named("m", 50)
        assert relays.apps[0].metrics.passed == passed + 50


async def test_large_envelopes_keep_their_place(relays: ManyRelays) -> None:
    """They go through the mailbox, and the small ones before and after them neither overtake nor repeat."""
    async with link_client(relays.at(0), 3) as sender, link_client(relays.at(1), 4) as receiver:
        await receiver.warm()
        envelopes = [request(3, 4, uid) for uid in named("m", 30)]
        envelopes[10].plain = bytes(70_000)
        await sender.send(*envelopes)
        assert await receiver.receive_uids(30) == named("m", 30)
        assert relays.apps[0].metrics.pass_fallbacks["large"]


async def test_a_passed_envelope_waits_for_a_stored_one_whose_notice_is_lost(
    relays: ManyRelays, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The sender moves from a third process, and the count of appends in its envelope reveals the entry."""
    async with link_client(relays.at(1), 6) as receiver:
        await receiver.warm()
        await until(lambda: not relays.apps[1].presence._links_changed)
        monkeypatch.setattr(relays.apps[1].presence, "_on_notification", lambda data: None)
        async with link_client(relays.at(2), 5) as sender:
            first = request(5, 6, "first")
            first.plain = bytes(70_000)
            await sender.send(first)
            assert (await sender.outcome("first")).ending is OutcomeCode.SAFE
        async with link_client(relays.at(0), 5) as sender:
            await sender.send(request(5, 6, "second"))
            assert await receiver.receive_uids(2) == ["first", "second"]


@pytest.mark.release
@pytest.mark.parametrize("to", [0, 1, 2], ids=["to the sender's process", "on its process", "to a third process"])
async def test_the_receiver_moves(relays: ManyRelays, to: int) -> None:
    """It has acknowledged nothing, so the new connection gets everything, in order and once."""
    source, twin, uids = 7 + 2 * to, 8 + 2 * to, named("m", 200)
    async with link_client(relays.at(0), source) as sender, link_client(relays.at(1), twin, auto=False) as old:
        await old.warm()
        sending = asyncio.create_task(stream(sender, source, twin, uids))
        await old.receive()
        async with link_client(relays.at(to), twin) as new:
            await sending
            assert await new.receive_uids(200) == uids


async def test_an_rmb1_receiver_is_served_from_its_mailbox(relays: ManyRelays) -> None:
    async with link_client(relays.at(0), 13) as sender, relays.client(1, 14) as receiver:
        await next_is_marker(receiver, "14")
        await stream(sender, 13, 14, named("m", 20))
        assert [(await receive(receiver)).uid for _ in range(20)] == named("m", 20)
        assert {outcome.ending for outcome in sender.outcomes.values()} == {OutcomeCode.SAFE}


async def test_a_lost_frame_loses_nothing(relays: ManyRelays, monkeypatch: pytest.MonkeyPatch) -> None:
    """The last frame is lost, so only silence shows it."""
    async with link_client(relays.at(0), 15) as sender, link_client(relays.at(1), 16) as receiver:
        await receiver.warm()
        monkeypatch.setattr(passing_link, "SILENCE_TICKS", 2)
        passing = relays.apps[1].passing
        on_frame = passing.on_frame
        monkeypatch.setattr(passing, "on_frame", lambda stripe, data: b"lost" in data or on_frame(stripe, data))
        await stream(sender, 15, 16, ["lost"])
        await stream(sender, 15, 16, ["next"])
        assert await receiver.receive_uids(2) == ["lost", "next"]
        assert b'relay_pass_fallbacks_total{reason="link_lost"}' in relays.apps[0].metrics.text()


async def test_noise_on_a_channel_is_counted(relays: ManyRelays) -> None:
    app = relays.apps[0]
    [channel] = await relays.store.pubsub_channels(f"relay.to.{app.process}*")
    await relays.store.publish(channel, b"\xff\n")
    await until(lambda: app.metrics.bad_process_frames == 1)
    assert len(app.passing.links) == 2


async def test_a_user_without_the_channels_uses_mailboxes(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """The other process gets no response to its greetings, as from an older release, and does likewise."""
    async with many_relays(tmp_path, 1, 1, 2) as relays:
        rights = ("on", "nopass", "~*", "resetchannels", "&relay.process*", "&relay.outbox*", "+@all")
        await relays.store.execute_command("ACL", "SETUSER", "limited", *rights)
        scheme, _, rest = relays.url.partition("://")
        await relays.add(redis_url=f"{scheme}://limited:x@{rest}")
        await until(lambda: "go through mailboxes" in caplog.text)
        async with link_client(relays.at(0), 1) as one, link_client(relays.at(1), 2) as two:
            await asyncio.gather(stream(one, 1, 2, named("a", 5)), stream(two, 2, 1, named("b", 5)))
            assert (await two.receive_uids(5), await one.receive_uids(5)) == (named("a", 5), named("b", 5))
        assert not any(app.passing.links or app.metrics.passed for app in relays.apps)
