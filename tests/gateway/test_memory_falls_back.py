"""What a message leaves in memory is freed without further traffic, and not while it is needed."""

import asyncio
import time
import weakref
from types import SimpleNamespace

import pytest

from relay.network.listing import SiteListing
from rmb_peer.connections import switch
from rmb_peer.connections.waiting_client import WaitingClient
from rmb_peer.endpoint import dedup
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.gateway.receiving.extra_answers import ExtraAnswers
from rmb_peer.gateway.sending.pending import PendingRequests
from rmb_peer.queues.base import PendingRequest
from rmb_peer.queues.records.answered import AnsweredRecords
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.runtime.concurrency import sweeper
from rmb_peer.store.library import open_redis
from tests.support.gateways import running_node
from tests.support.ports import server_port

REQUEST = PendingRequest("uid", None, "ret", 60, (7,))


@pytest.fixture
def minutes(monkeypatch):
    """A function that lets minutes pass for the sweepers, and returns the number of their timers."""
    timers, now_s = [], [time.time()]
    loop = SimpleNamespace(call_later=lambda _, call: timers.append(call) or call)
    monkeypatch.setattr(sweeper, "asyncio", SimpleNamespace(get_running_loop=lambda: loop))
    for module in (dedup, switch):
        monkeypatch.setattr(module, "time", SimpleNamespace(time=lambda: now_s[0], monotonic=lambda: now_s[0]))

    def advance(count):
        for _ in range(count):
            now_s[0] += 60
            for _ in range(len(timers)):
                timers.pop(0)()
        return len(timers)

    return advance


def arrival(mark, ttl_s=300, **fields):
    return Arrival(None, None, "request", ttl_s, (mark,), 0, **fields)


async def test_the_tables_of_requests_are_cleared_only_when_idle(minutes):
    pending, extra, answered = PendingRequests(None), ExtraAnswers(), AnsweredRecords(None)
    tables = pending._waiting, extra._counts, answered._groups
    for _ in range(2):
        for _ in range(3):
            pending.keep([REQUEST])
            extra.payer(REQUEST, 7)
            answered.add(REQUEST, "mark")
            minutes(5)
            assert all(tables)
        assert minutes(1) == 0
        assert not any(tables)


async def test_a_deduplication_key_stays_until_its_message_is_acknowledged_and_expired(minutes):
    seen, messages = dedup.Deduplicator(), [arrival("long", 1800), arrival("short"), arrival("open")]
    assert not any(map(seen.recognise, messages))
    for one in messages[:2]:
        one.settle()
    minutes(5)
    assert seen.recognise(arrival("short"))
    minutes(2)
    assert set(seen._seen) == {"long", "open"}
    messages[2].settle()
    assert minutes(25) == len(seen._seen) == 0


async def test_duplicates_are_acknowledged_with_the_original_and_no_callback_is_kept():
    seen, events = dedup.Deduplicator(), [asyncio.Event() for _ in range(3)]
    first, early, late = (arrival("mark", done=one.set) for one in events)
    callback = weakref.ref(first.done)
    assert [seen.recognise(first), seen.recognise(early), events[1].is_set()] == [False, True, False]
    first.settle()
    assert seen.recognise(late)
    assert all(one.is_set() for one in events)
    assert callback() is None


async def test_the_last_frame_of_a_connection_outlasts_the_other_end_and_is_then_freed(minutes):
    async with running_node(MemoryRegistry(), [f"ws://127.0.0.1:{server_port()}"], wait_connected=False) as node:
        table = switch.Switch(node.endpoint, ())
        entry = SimpleNamespace(end=switch.End(switch.Side.SERVICE, bytes(16), 7), send=lambda *_: None)
        table._reset(entry, 502, "stopped")
        minutes(2 * switch.SILENCE_S // 60)
        assert len(table._last_frames) == 1
        assert minutes(5) == len(table._last_frames) == 0


async def test_a_listing_of_sites_is_freed_without_the_garbage_collector():
    """A relay creates one every few seconds, and hardly ever collects while it is idle."""
    async with open_redis(f"redis://127.0.0.1:{server_port()}") as redis:
        registry = weakref.ref(SiteListing(redis)._registry)
        assert registry() is None


async def test_a_watched_client_is_freed_without_the_garbage_collector():
    client = WaitingClient(None)
    async with client.watched():
        client = weakref.ref(client)
    assert client() is None
