"""A centre sees where its orders are, and learns of a worker that is missing at another site."""

import asyncio
import json
import time
from datetime import UTC, datetime

import pytest

from rmb_peer.cli import main
from rmb_peer.queues import keys
from tests.gateway.stories.steps import WEEK_S, comes, healthy, pop, restart, serve, sites
from tests.gateway.stories.test_membership import partners
from tests.gateway.stories.test_retry_at_senders import fail
from tests.support.partners import share
from tests.support.processes import run_here
from tests.support.stepped.stories import clock, eventually, story

STUCK_S = 30


async def order(site, to, key, command="order", one_way=True):
    await site.send(to, command, keep=WEEK_S, one_way=one_way, key=key, json=key, ret=None)


async def where(site, *words):
    return await run_here(main, "where", *words, "--redis", site.config.redis)


async def states(site, *words, field="state"):
    ended = await where(site, *words, "--json")
    assert ended.code == 0, ended
    return sorted((row["site"], row[field]) for row in map(json.loads, ended.out.splitlines()))


@story
async def test_each_site_has_its_own_row_sentence_and_exit_code(network):
    hq, north, ridge, south = await sites(network, "hq", "north", "ridge", "south")
    await south.stop()
    await hq.send(
        "north", "order", dst=["north", "ridge", "south"], keep=WEEK_S, one_way=True, key="order-13", ret=None
    )
    await serve(north, "order")
    rows = [("north", "handled"), ("ridge", "delivered"), ("south", "waiting")]
    await eventually(lambda: states(hq, "--key", "order-13"), equals=rows)
    await eventually(lambda: states(hq, "--state", "all"), equals=rows)
    assert await states(hq, "--state", "open") == rows[1:]
    codes = [(await where(hq, "--site", site, "--key", "order-13")).code for site, _ in rows]
    assert codes == [0, 3, 3]
    await fail(ridge)
    await eventually(lambda: states(hq, "--site", "ridge"), equals=[("ridge", "failed")])
    lines = (await where(hq, "13")).out.decode().splitlines()
    assert lines[0] == "order-13 is for 3 sites"
    for line, words in zip(lines[1:], ("was handled by north", "for ridge failed", "south is offline"), strict=False):
        assert words in line
    missing = await where(hq, "--key", "order-14")
    assert (missing.code, missing.out, "does not show that it has not run" in missing.err) == (0, b"", True)
    assert (await where(hq, "3")).code == 4

    for site in ("north", "south"):
        await order(hq, site, "recall")
    await eventually(lambda: north.redis.llen("msgbus.order"))
    await run_here(
        main, "cancel", "--site", "north,south", "--key", "recall", "--timeout", "0.1", "-r", hq.config.redis
    )
    cancelled = [("north", "may be done"), ("south", "not run")]
    await eventually(lambda: states(hq, "--state", "cancelled", field="work"), equals=cancelled)

    queries = [b"{", {"where": {}}, {"where": {}, "ret": keys.DEAD}, {"where": {}, "ret": "msgbus.order"}]
    queries += [{"where": {"after": "1 x"}, "ret": "mine"}, {"where": {"key": "order-13", "limit": 1}, "ret": "mine"}]
    await hq.redis.lpush(keys.QUERIES, *(one if isinstance(one, bytes) else json.dumps(one) for one in queries))
    assert (await pop(hq, "mine"))["err"]["code"] == 400
    page = await pop(hq, "mine")
    assert (len(page["rows"]), bool(page["next"]), await hq.redis.exists("msgbus.order")) == (1, True, 0)
    await hq.stop()
    stopped = await where(hq, "--state", "open")
    assert (stopped.code, "not running" in stopped.err, (await where(hq, "order-13")).code) == (2, True, 3)


@pytest.mark.release
@story
async def test_only_a_missing_worker_is_reported_to_its_senders(network):
    hq, depot, ours, theirs = await partners(network)
    await share(ours, theirs, hq)
    shop, closed = await sites(network, "shop", "closed", stuck_age=STUCK_S)
    clock().is_coarse = True
    await restart(hq, stuck_age=STUCK_S)
    await restart(depot, stuck_age=STUCK_S, allow=("hq@acme:order,slow,remind",))
    await asyncio.sleep(10)
    tomorrow = {"not_before": datetime.fromtimestamp(time.time() + 86400, UTC).isoformat()}
    await order(hq, "depot@globex", "later", "remind", tomorrow)
    await order(hq, "depot@globex", "long", "slow")
    await pop(depot, "msgbus.slow")
    await order(hq, "closed", "overnight")
    await eventually(lambda: closed.redis.llen("msgbus.order"))
    await closed.stop()
    await asyncio.sleep(4 * STUCK_S)
    assert hq.listed() == []

    await order(hq, "depot@globex", "order-1")
    await order(hq, "shop", "order-2")
    problem = await comes(hq, "durable_unhandled", everywhere=False)
    assert (problem.subject, "'order'" in problem.cause) == ("depot@globex", True)
    assert (await comes(hq, "durable_unhandled", "warning", everywhere=False)).subject == "shop"
    for site in (depot, shop):
        await serve(site, "order")
    await healthy(hq)
