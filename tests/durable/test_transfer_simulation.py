"""Seeded faults on the protocol of durable messages, with the real sender, receiver and scripts."""

import asyncio
import random
import time
from contextlib import suppress

import pytest

from rmb_peer.durable import keys
from rmb_peer.queues.keys import LATER
from rmb_peer.sdk import Service
from tests.support.durable_pair import RECEIVER_KEYS, SENDER_KEYS, durable_pair
from tests.support.stepped.stories import eventually, story

SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.long_simulation) for seed in range(1, 40))]


@pytest.mark.release
@pytest.mark.parametrize("seed", SEEDS)
async def test_every_message_is_delivered_once_and_in_order_with_one_true_outcome(store_of_worker, seed):
    chance, expected, first_of_key, short_lived = random.Random(seed), {}, {}, set()
    async with durable_pair(store_of_worker) as pair:
        pair.batch_bytes = 100
        pair.unreliable(chance, loss=0.1)
        await pair.start_sender()
        for uid in map(str, range(300)):
            roll = chance.random()
            if roll < 0.1:
                await pair.add(uid, command="secret")
                expected[uid] = "403"
            elif roll < 0.3:
                key = b"%d" % chance.randrange(20)
                await pair.add(uid, key=key)
                expected[uid] = "delivered" if first_of_key.setdefault(key, uid) == uid else "duplicate"
            elif roll < 0.4:
                await pair.add(uid, keep_s=chance.random() / 10)
                short_lived.add(uid)
            else:
                await pair.add(uid)
                expected[uid] = "delivered"
            if chance.random() < 0.03:
                await pair.start_sender()
            if chance.random() < 0.03:
                pair.start_receiver()
            await asyncio.sleep(chance.random() / 500)
        await pair.drained()
        delivered, outcomes = await pair.delivered(), await pair.outcomes()
        assert sorted(int(uid) for uid, _ in outcomes) == list(range(300))
        assert {uid: word for uid, word in outcomes if uid in expected} == expected
        assert len(set(delivered)) == len(delivered)
        certain = [uid for uid, word in outcomes if word == "delivered"]
        assert [uid for uid in delivered if uid in certain] == sorted(certain, key=int)
        assert set(delivered) - set(certain) <= {uid for uid, word in outcomes if word == "102?"} <= short_lived
        assert await pair.redis.hget(keys.TOTALS, "bytes") == b"0"
        assert not [name for prefix in SENDER_KEYS for name in await pair.redis.keys(prefix + "*")]


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
async def test_a_restored_sender_neither_skips_new_messages_nor_repeats_old_ones(store_of_worker, seed):
    chance, uid, must_arrive = random.Random(seed), 0, []
    async with durable_pair(store_of_worker) as pair:
        pair.batch_bytes = 100
        pair.unreliable(chance, loss=0.05)
        await pair.start_sender()
        for _ in range(4):
            await pair.add(*range(uid, uid + 30))
            restore = await pair.backup([*SENDER_KEYS, keys.TOTALS])
            await pair.add(*range(uid + 30, uid + 60))  # the restore may lose these
            await asyncio.sleep(chance.random() / 30)
            await restore()
            if chance.random() < 0.3:
                await pair.start_sender()
            await pair.add(*range(uid + 60, uid + 120))
            must_arrive += [*range(uid, uid + 30), *range(uid + 60, uid + 120)]
            uid += 120
        await pair.drained()
        delivered = list(map(int, await pair.delivered()))
        assert len(set(delivered)) == len(delivered)
        assert [one for one in delivered if one in must_arrive] == must_arrive


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
async def test_a_restored_receiver_gets_every_message_that_was_not_acknowledged(store_of_worker, seed):
    chance = random.Random(seed)
    async with durable_pair(store_of_worker) as pair:
        pair.batch_bytes = 100
        pair.unreliable(chance, loss=0.05)
        await pair.start_sender()
        for first in range(0, 240, 60):
            restore = await pair.backup(RECEIVER_KEYS)
            await pair.add(*range(first, first + 60))
            await asyncio.sleep(chance.random() / 30)
            await restore()
        await pair.drained()
        assert list(dict.fromkeys(await pair.delivered())) == list(map(str, range(240)))


class Orders:
    """A handler that cannot be interrupted, and the versions of each key that it runs or has finished."""

    def __init__(self, chance):
        self.chance, self.running, self.finished, self.overlaps, self.signals = chance, [], {}, [], 0

    async def handle(self, request):
        key, version = request.json()
        self.overlaps += [(key, earlier, version) for other, earlier in self.running if other == key]
        self.running.append((key, version))
        end_s = time.monotonic() + self.chance.choice([0.1, 3, 8])
        while time.monotonic() < end_s:
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(end_s - time.monotonic())
                break
            self.signals += 1
        self.running.remove((key, version))
        self.finished.setdefault(key, []).append(version)

    def last_finished(self):
        return {key: versions[-1] for key, versions in self.finished.items()}


@pytest.mark.release
@pytest.mark.parametrize("seed", SEEDS[:10])
@story
async def test_with_two_workers_the_last_version_of_each_key_is_the_last_to_finish(network, seed):
    chance, orders, last_sent = random.Random(seed), Orders(random.Random(seed)), {}
    relay = await network.relay("relay")
    clinic, lab = await network.site("clinic"), await network.site("lab")
    workers = [Service(lab.config.redis) for _ in range(2)]
    for worker in workers:
        worker.command("order")(orders.handle)
    serving = [asyncio.create_task(worker.serve()) for worker in workers]
    for version in range(60):
        key = f"order-{version // 6 + chance.randrange(2)}"
        last_sent[key] = version
        await clinic.send("lab", "order", json=[key, version], key=key, keep=3600, one_way={"supersede": True})
        await asyncio.sleep(chance.choice([0, 1, 2, 4]))
        if chance.random() < 0.1:
            victim = chance.choice([clinic, lab, relay])
            await (victim.stop() if victim is relay else victim.kill())
            await victim.start(*["--network=acme"] if victim is relay else [])

    async def is_idle():
        waits = await clinic.redis.exists(keys.DEADLINES) or await lab.redis.exists(LATER, "msgbus.order")
        return not waits and not orders.running and orders.last_finished().keys() == last_sent.keys()

    await eventually(is_idle)
    for worker in workers:
        worker.stop()
    await asyncio.gather(*serving)
    assert orders.last_finished() == last_sent, f"the versions have finished in this order: {orders.finished}"
    assert all(versions == sorted(set(versions)) for versions in orders.finished.values()), orders.finished
    assert not orders.overlaps, orders.overlaps
    assert orders.signals, "no version was cancelled while it ran"
