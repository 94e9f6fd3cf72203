"""Which commands count as having a busy worker after a gateway's restart."""

import pytest

from rmb_peer.queues import keys
from tests.queues import test_overdue_search
from tests.queues.test_overdue_search import LEASE, LIST, arrive, failed_after, left_at, respond, restart

site = test_overdue_search.site


@pytest.mark.parametrize("list_expires", [False, True])
async def test_a_request_that_only_waited_is_no_sign_of_a_worker(site, list_expires):
    await arrive(site, "old", 5, tags=None)
    await site.waiting.tidy()
    if list_expires:
        await site.redis.delete(LIST)
    await restart(site)
    await site.search.remove_everywhere(b"")
    assert not await left_at(site, 1010)
    await arrive(site, "a")
    assert await failed_after(site, 1) == ["a"]


async def test_a_worker_with_a_lease_is_not_remembered(site):
    await site.redis.sadd(keys.LEASES, LEASE)
    await site.redis.set(keys.ALIVE_PREFIX + "w", 1)
    await arrive(site, "old", tags=None)
    await site.redis.lmove(LIST, LEASE)
    await site.waiting.tidy()
    await restart(site)
    respond(site, "old")
    await site.redis.delete(LEASE, keys.LEASES, keys.ALIVE_PREFIX + "w")
    await arrive(site, "a")
    assert await failed_after(site, 1) == ["a"]


@pytest.mark.parametrize("restarts_again", [False, True])
async def test_a_plain_worker_that_takes_a_request_of_the_last_run_is_busy(site, restarts_again):
    await arrive(site, "old", tags=None)
    await site.waiting.tidy()
    await restart(site)
    await site.redis.rpop(LIST)
    await site.waiting.tidy()
    if restarts_again:
        await restart(site)
    await arrive(site, "a")
    assert await failed_after(site, 100) == []
