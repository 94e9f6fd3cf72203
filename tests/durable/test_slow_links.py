"""The sender of durable messages on slow and metered links."""

import asyncio

import pytest

from rmb_peer.durable.backlog import read_backlog
from rmb_peer.durable.sending.transfer import LARGE_MAX, PROBE, WINDOW_BYTES
from rmb_peer.protocol.backoff import Backoff
from rmb_peer.protocol.pb.durable_pb2 import Batch
from tests.durable.test_transfer import always, call_of, waits_because
from tests.durable.test_transfer import pair as pair
from tests.support.durable_pair import FAST, OFFLINE, TWIN

HOUR_S = 3600


@pytest.fixture
def long_backoff(monkeypatch):
    monkeypatch.setattr(Backoff, "next_s", lambda _: HOUR_S)
    monkeypatch.setattr("tests.support.durable_pair.FAST", FAST._replace(full_max_s=HOUR_S))


async def test_a_destination_is_probed_before_its_message_expires(pair, long_backoff):
    pair.route = always(OFFLINE)
    await pair.add("a", keep_s=50)
    await pair.start_sender()
    await waits_because(pair, "offline")
    pair.route = pair.deliver
    await pair.drained()
    assert await pair.delivered() == ["a"]


async def test_only_a_site_that_is_heard_while_it_seems_offline_may_lack_a_federation_setting(pair, long_backoff):
    async def dies_after_its_last_request(*_):
        pair.route = always(OFFLINE)
        pair.sender.heard_from(TWIN)
        return OFFLINE

    pair.route = dies_after_its_last_request
    await pair.add("a")
    await pair.start_sender()
    await waits_because(pair, "offline")
    assert "--federation-from" not in str(await read_backlog(call_of(pair)))
    pair.sender.heard_from(TWIN)
    await waits_because(pair, "--federation-from")


async def test_a_full_list_is_tried_with_one_message_when_its_site_is_heard(pair, long_backoff):
    pair.receiver.is_held = lambda _: True
    await pair.add(*"abc")
    await pair.start_sender()
    await waits_because(pair, "unread")
    pair.receiver.is_held = lambda _: False
    pair.sender.heard_from(TWIN)
    await pair.drained()
    sizes = [len(Batch.FromString(payload).messages) for _, payload in pair.requests]
    assert list(filter(None, sizes)) == [3, 1, 2]


async def test_large_messages_to_slow_sites_hold_up_no_other_site(pair, monkeypatch):
    monkeypatch.setattr("tests.support.durable_pair.FAST", FAST._replace(timeout_s=HOUR_S, overdue_s=HOUR_S))
    fast_request = pair.request
    slow_sites = set(range(10, 10 + LARGE_MAX))
    under_way = set()

    def request(twin, command, payload, *options, **more):
        if twin == TWIN or payload == PROBE:
            return fast_request(TWIN, command, payload, *options, **more)
        under_way.add(twin)
        return asyncio.Future()

    pair.request = request
    await pair.start_sender()
    for twin in slow_sites:
        await pair.add(twin, to=twin, payload=bytes(WINDOW_BYTES))
    await pair.until(lambda: under_way == slow_sites)
    await pair.add("fast", payload=bytes(WINDOW_BYTES))
    await pair.until(pair.delivered)
