"""What Redis does for a change must not grow with other messages. The tests count commands and bytes."""

import pytest

from rmb_peer.queues.keys import CANCELLATIONS, LATER, OWED_ONE_WAY_PREFIX
from tests.durable.test_keys import sites as sites
from tests.support.stepped_sites import SHOP, in_seconds, settle


async def cost(site, counter, work):
    before = (await site.redis.info("stats"))[counter]
    await work
    return (await site.redis.info("stats"))[counter] - before


async def process_all(shop):
    while await shop.redis.exists(CANCELLATIONS):
        await shop.cancel(batch=10)


@pytest.mark.parametrize("is_scheduled", [False, True])
async def test_a_move_costs_the_same_beside_ten_times_as_many_reminders(sites, is_scheduled):
    shop, hub = sites
    schedule = {"not_before": in_seconds(600)} if is_scheduled else {}
    costs = []
    await shop.send("first", "k", supersede=True, **schedule)
    for count in (1000, 10_000):
        await settle(shop, hub)
        ((_, due_s),) = await hub.redis.zrange(f"{OWED_ONE_WAY_PREFIX}{SHOP}", 0, 0, withscores=True)
        await hub.redis.zadd(LATER, {f"00{number}:4:work": due_s + 1 + number for number in range(count)})
        await shop.send(str(count), "k", supersede=True, **schedule)
        await shop.cancel()
        costs.append(await cost(hub, "total_commands_processed", hub.read_cancellations(shop)))
        assert await hub.redis.zcard(LATER) == count
    assert costs[1] < 1.2 * costs[0] < 200


@pytest.mark.slow
@pytest.mark.parametrize("step", [0, 1], ids=["equal", "different"])
async def test_repeated_replacements_cost_in_proportion_to_their_number(sites, step):
    shop, _ = sites
    costs = []
    for count in (20, 100):
        for number in range(count):
            await shop.send(str(number * step), f"k{count}", replace=True)
        costs.append(await cost(shop, "total_commands_processed", process_all(shop)) / count)
    assert costs[1] < 1.2 * costs[0]


@pytest.mark.slow
async def test_superseding_for_many_sites_costs_in_proportion_to_their_number(sites):
    shop, _ = sites
    costs = []
    for count in (10, 100):
        for job in ("old", "new"):
            await process_all(shop)
            await shop.send(job, f"k{count}", dst=list(range(10 * count, 11 * count)), supersede=True)
        costs.append(await cost(shop, "total_net_output_bytes", shop.cancel()) / count)
    assert costs[1] < 1.2 * costs[0]
