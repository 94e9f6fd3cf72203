"""A flow's requests on a simulated link, in virtual time: live latency, use of the link, and the order of responses."""

import asyncio
from dataclasses import replace

import pytest

from rmb_peer.bridges.core.pacing import Batching
from rmb_peer.bridges.core.requests import MessagesRequest, Reply
from rmb_peer.bridges.messages.receive_window import WINDOW_BYTES, ReceiveWindow
from rmb_peer.bridges.messages.request_pipeline import RequestPipeline
from tests.support.virtual_time import simulate

QUESTION = MessagesRequest("tests", bytes(32), (">",), "S", wait_s=15)


async def delays(rtt_s, bytes_per_s, count, size_bytes, every_s):
    """Return for each message the time from its publication to its arrival. A request that times out raises."""
    clock, batching, flow, link = asyncio.get_running_loop().time, Batching(), asyncio.Lock(), asyncio.Lock()
    sent = turn = 0

    async def respond(question):
        nonlocal sent, turn
        arrived_s = clock()
        async with flow:
            await asyncio.sleep(max(batching.read_at_s(question), sent * every_s) - clock())
            ready = min(count, int(clock() / every_s + 1.001)) - sent
            taken = min(ready, max(1, batching.bytes_max(question) // size_bytes))
            batching.read(taken, ready - taken, clock())
            batching.packed(taken * size_bytes, taken * size_bytes)
            sent, turn = sent + taken, turn + 1
            records = [(bytes(size_bytes), b"")] * taken
            return Reply(records=records, pending=ready - taken, turn=turn, held_s=clock() - arrived_s).to_bytes()

    async def ask(payload, timeout_s):
        async with asyncio.timeout(timeout_s):
            await asyncio.sleep(rtt_s / 2)
            data = await respond(MessagesRequest.from_bytes(payload))
            async with link:
                await asyncio.sleep(len(data) / bytes_per_s)
            await asyncio.sleep(rtt_s / 2)
            return data

    window, found = ReceiveWindow(), []
    requests = RequestPipeline(ask, window, 0, 35)
    while len(found) < count:
        await requests.ensure_one(QUESTION)
        for _ in (await requests.take()).records:
            found.append(clock() - len(found) * every_s)
        requests.fill(QUESTION, 2)
    await requests.close()
    assert window.try_reserve(WINDOW_BYTES)
    assert not window.path.in_flight_bytes
    return found


@pytest.mark.slow
@pytest.mark.parametrize("rtt_s", [0.03, 1.5])
@pytest.mark.parametrize("per_round_trip", [0.5, 3, 12, 25])
def test_a_live_message_takes_one_crossing(rtt_s, per_round_trip):
    count = max(20, int(12 * per_round_trip))
    settled = simulate(delays(rtt_s, 1e8, count, 100, rtt_s / per_round_trip))[count // 2 :]
    assert max(settled) < 1.2 * rtt_s / 2


def test_frequent_messages_wait_for_no_request():
    assert max(simulate(delays(0.6, 1e8, 1200, 100, 0.005))[600:]) < 1.2 * 0.3


@pytest.mark.parametrize(("rtt_s", "bytes_per_s"), [(0.3, 8000), (0.04, 125_000), (1.5, 600_000)])
def test_a_backlog_fills_the_link_and_no_request_times_out(rtt_s, bytes_per_s):
    took_s = simulate(delays(rtt_s, bytes_per_s, bytes_per_s * 60 // 8000, 8000, 1e-9))[-1]
    assert took_s < 60 * 1.15


def test_responses_are_taken_in_the_order_they_were_made():
    turns = iter([1, 3, 4, 2])

    async def ask(payload, timeout_s):
        turn = next(turns)
        await asyncio.sleep(1 / turn)
        return replace(Reply(), turn=turn).to_bytes()

    async def taken():
        requests = RequestPipeline(ask, ReceiveWindow(), 0, 35)
        requests.fill(QUESTION, 4)
        return [(await requests.take()).turn for _ in range(4)]

    assert simulate(taken()) == [1, 2, 3, 4]
