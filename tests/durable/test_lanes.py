"""Ordering keys and reports have queues of their own, so that they do not wait behind other messages."""

import random
from collections import defaultdict, deque

import pytest

from rmb_peer.durable import keys, wire
from rmb_peer.durable.backlog import read_backlog
from rmb_peer.durable.lanes import KEYED_LANES, keyed_queue
from rmb_peer.durable.sending.sender import LANES_AT_ONCE
from rmb_peer.durable.sending.transfer import PROBE
from rmb_peer.protocol.pb.durable_pb2 import Batch
from tests.support.durable_pair import OFFLINE, TWIN, durable_pair


@pytest.fixture
async def pair(store_of_worker):
    async with durable_pair(store_of_worker) as made:
        yield made


@pytest.mark.parametrize("key_count", [KEYED_LANES, 3 * KEYED_LANES])
def test_a_key_stays_in_order_and_shares_a_queue_only_beyond_the_limit(key_count):
    chance, in_use, queues, delivered = random.Random(key_count), {}, defaultdict(deque), defaultdict(list)
    has_shared = False
    for number in range(6000):
        if in_use and chance.random() < (0.8 if number // 500 % 2 else 0.2):
            name = chance.choice(list(in_use))
            key, sent = queues[name].popleft()
            delivered[key].append(sent)
            if not queues[name]:
                del in_use[name]
        else:
            key = str(chance.randrange(key_count))
            name, lane = keyed_queue("7", key, in_use)
            in_use[name], has_shared = lane, has_shared or lane.is_shared
            queues[name].append((key, number))
    assert all(numbers == sorted(numbers) for numbers in delivered.values())
    assert len(queues) <= KEYED_LANES
    assert has_shared == (key_count > KEYED_LANES)


async def test_a_full_list_holds_up_only_its_own_queue(pair):
    pair.start_receiver(share_percent=1)
    await pair.add(*range(100), to=f"{TWIN}/0", command="stopped")
    await pair.start_sender()

    async def reasons():
        return [one.error for one in await read_backlog(lambda *words: pair.store.call(words)) if one.error]

    await pair.until(reasons)
    await pair.add("plain")
    await pair.add("keyed", to=f"{TWIN}/1")
    await pair.until(lambda: {"plain", "keyed"} <= set(pair.reported))
    assert (sorted(await pair.delivered()), len(await pair.delivered("stopped"))) == (["keyed", "plain"], 80)
    assert await pair.redis.smembers(f"{keys.LANES_PREFIX}{TWIN}") == {f"{TWIN}/0".encode()}


async def test_the_queues_of_an_offline_site_share_their_probes_and_then_take_turns(pair):
    in_flight, most = set(), 0

    async def all_say_why():
        return all([await pair.queue.state(f"{TWIN}/{lane}", "error") for lane in range(KEYED_LANES)])

    async def offline(command, payload):
        """Respond to probes until every queue shows the result. The rest get no response, so the count is final."""
        return None if await all_say_why() else OFFLINE

    async def online(command, payload):
        nonlocal most
        series = Batch.FromString(payload).series if command == wire.COMMAND else 0
        in_flight.add(series)
        most = max(most, len(in_flight - {0}))
        try:
            return await pair.deliver(command, payload)
        finally:
            in_flight.discard(series)

    pair.route = offline
    for lane in range(KEYED_LANES):
        await pair.add(lane, to=f"{TWIN}/{lane}")
    await pair.start_sender()
    await pair.until(all_say_why)
    assert pair.requests.count((wire.COMMAND, PROBE)) < KEYED_LANES // 4
    pair.route = online
    await pair.start_sender()
    await pair.drained()
    assert sorted(map(int, await pair.delivered())) == list(range(KEYED_LANES))
    assert 1 <= most <= LANES_AT_ONCE
