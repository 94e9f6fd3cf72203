"""An author's slow clock does not make its new messages pass for history."""

import os
import time

import pytest

from rmb_peer.gossip.clock_lags import PAUSE_S, VALID_S, WAIT_S, ClockLags
from rmb_peer.gossip.core.identity import signed_bytes
from rmb_peer.gossip.core.messages import Gossip, Stamp
from rmb_peer.gossip.core.publication import Publication, encode_batch, topic_id
from rmb_peer.protocol.identity import Identity
from tests.faults.clock import Clock
from tests.support.processes import with_constants
from tests.support.programs import network, new_secret, site
from tests.support.topic_peer import topic_peer
from tests.support.topics import heard, publish, subscribe
from tests.support.waiting import NEVER_S

NEWS = topic_id("news")


@pytest.mark.parametrize(
    ("ages_s", "lag_s"),
    [([], 0), ([1.5], 0), ([-30], 0), ([30], 30), ([31, 30, 34], 30), ([0, 4], 0), ([0, 4, 4], 4)],
)
def test_the_lag_is_the_age_of_the_fastest_recent_envelope(ages_s, lag_s):
    now_s = 1000
    lags = ClockLags(lambda: now_s)
    for age_s in ages_s:
        now_s += VALID_S - 1
        lags.note(7, now_s - age_s)
    assert (lags.lag_s(7), lags.lag_s(8)) == (lag_s, 0)


@pytest.mark.parametrize("passed_s", [1, 600])
def test_a_clock_that_has_gone_back_is_believed_at_once(passed_s):
    now_s = 10_000
    lags = ClockLags(lambda: now_s)
    lags.note(7, now_s)
    now_s += passed_s
    assert lags.may_ask(7) == (passed_s > 1)
    lags.note(7, now_s - 30)
    assert lags.lag_s(7) == 30


@pytest.mark.parametrize(
    ("passed_s", "awaits", "may_ask"),
    [(WAIT_S - 1, True, False), (WAIT_S, False, False), (WAIT_S + PAUSE_S, False, True), (-3600, False, True)],
)
def test_a_silent_peer_is_awaited_briefly_and_seldom(passed_s, awaits, may_ask):
    now_s = 10_000
    lags = ClockLags(lambda: now_s)
    lags.asked(7)
    now_s += passed_s
    assert (lags.awaits(7), lags.may_ask(7)) == (awaits, may_ask)


@pytest.mark.release
@pytest.mark.real_start
async def test_the_first_message_of_an_author_with_a_slow_clock_arrives(tmp_path, monkeypatch):
    async with network(tmp_path, ()) as net:
        clock = Clock(tmp_path / "clock")
        clock.set(-30)
        for name, value in clock.environment.items():
            monkeypatch.setenv(name, value)
        async with site(tmp_path / "slow", [net.relay.url]) as author:
            await subscribe(net.sites[0], "news")
            await publish(author, "news", "first")
            assert await heard(net.sites[0], 1) == [(author.twin, 1, "first")]


def fetched(author, identity, *times_s):
    """Return a batch as a neighbor resends it, with a publication for each time."""
    batch = [Publication(1, number, int(sent_s * 1000), None, b"text") for number, sent_s in enumerate(times_s, 1)]
    message = Gossip(Stamp(author, 1, 1), encode_batch(batch), 1, repair=True)
    return message._replace(signature=identity.signer.sign(signed_bytes(NEWS, message)))


@pytest.mark.release
@pytest.mark.real_start
async def test_a_fetched_message_waits_for_its_authors_clock_and_delays_no_other_author(tmp_path, monkeypatch):
    for name, value in with_constants(tmp_path, {"rmb_peer.gossip.clock_lags.WAIT_S": NEVER_S}).items():
        monkeypatch.setenv(name, value)
    async with network(tmp_path, ()) as net, topic_peer(net.relay.url, net.sites[0].twin) as neighbor:
        (reader,) = net.sites
        began_s = time.time()
        await subscribe(reader, "news")
        await neighbor.join(NEWS)
        async with topic_peer(net.relay.url, reader.twin) as offline:
            pass
        clock, secret = Clock(tmp_path / "clock"), new_secret()
        clock.set(-50)
        for name, value in clock.environment.items():
            monkeypatch.setenv(name, value)
        async with (
            site(tmp_path / "slow", [net.relay.url], secret=secret) as slow,
            topic_peer(net.relay.url, reader.twin) as silent,
        ):
            silent.send = lambda *_: None  # not even a pong
            neighbor.send(
                NEWS,
                *(fetched(one.twin, one.endpoint.who.identity, began_s - 20, time.time()) for one in (silent, offline)),
                fetched(slow.twin, Identity.from_secret(secret, "sr25519", os.urandom), began_s - 70, time.time() - 50),
            )
            assert sorted(await heard(reader, 2)) == [(offline.twin, 2, "text"), (slow.twin, 2, "text")]
            silent.send_frames([])
            assert await heard(reader, 1) == [(silent.twin, 2, "text")]


@pytest.mark.slow
@pytest.mark.real_start
async def test_new_messages_that_wait_for_a_clock_do_not_pass_for_history(tmp_path, monkeypatch):
    constants = {"rmb_peer.gossip.clock_lags.WAIT_S": NEVER_S, "rmb_peer.gossip.replays.FILL_S_MAX": 0}
    for name, value in with_constants(tmp_path, constants).items():
        monkeypatch.setenv(name, value)
    async with (
        network(tmp_path, ()) as net,
        topic_peer(net.relay.url, net.sites[0].twin) as neighbor,
        topic_peer(net.relay.url, net.sites[0].twin) as silent,
    ):
        (reader,) = net.sites
        silent.send = lambda *_: None
        old_s, new_s = time.time() - 50, time.time() + 50
        await subscribe(reader, "news", "earlier")
        await neighbor.join(NEWS)
        neighbor.send(NEWS, fetched(silent.twin, silent.endpoint.who.identity, old_s, old_s, new_s, new_s))
        await neighbor.flush()
        await subscribe(reader, "news", last=1)

        await subscribe(reader, "weather", "other", last=1)
        await publish(reader, "weather", "another topic does not wait")
        await heard(reader, 1, "other")

        silent.send_frames([])
        for number in (2, 3, 4):
            assert await heard(reader, 1) == [(silent.twin, number, "text")]
