"""The copies of delivered messages, with real gateways."""

import json

import pytest

from rmb_peer.commands import dead
from rmb_peer.durable import keys as durable_keys
from rmb_peer.queues import keys
from tests.integration.test_durable_backlogs import is_taken, run, send
from tests.support.shared_network import shared_network, tidy_network
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

SENDER = ("-k", "ed25519", "--durable-bytes-max", "400000")
shared = shared_network(SENDER, ("-k", "ed25519", "--name", "lisbon"))
net = tidy_network()


async def test_a_bulk_retry_leaves_the_letters_for_which_the_copies_leave_no_room(net):
    a, b = net.sites
    await send(a, range(6), json="x" * 30_000)
    for received in await b.pop_all(6, "msgbus.order"):
        await b.respond(received, err={"code": 7, "message": "no stock"})
    await until(lambda: a.redis.xlen(keys.DEAD), equals=6)
    letters = await a.redis.xrange(keys.DEAD)
    await send(a, range(6), json="y" * 30_000)
    await until(lambda: a.redis.zcard(durable_keys.SPARES), equals=6)
    await send(a, range(1), json="y" * 30_000)
    await until(lambda: a.redis.zcard(durable_keys.SPARES), equals=7)
    await until(lambda: a.redis.hget(keys.DEAD_TOTALS, "queue_bytes_max"), equals=b"400000")

    ended = await run(dead, a, "retry", "--all", "--command", "order", "--timeout", "0.2", "--json")
    assert (ended.code, len(json.loads(ended.out)["retried"]), "The copies of delivered" in ended.err) == (1, 2, True)
    await until(lambda: is_taken(a))
    assert await a.redis.xrange(keys.DEAD) == letters[2:]
