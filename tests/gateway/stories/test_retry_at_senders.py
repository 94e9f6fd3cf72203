"""A handler fails the orders of several sites, and one command at its own site brings them back."""

import asyncio
import json
from collections import Counter

import pytest

from rmb_peer.cli import main
from rmb_peer.durable import keys as durable_keys
from rmb_peer.durable import wire
from rmb_peer.durable.link import EndpointLink
from rmb_peer.inspection.handler_failures import handler_problems
from rmb_peer.protocol.errors import NotAllowed
from rmb_peer.queues import keys
from tests.gateway.stories.steps import WEEK_S, comes, healthy, paste, pop, reload, restart, serve, sites
from tests.gateway.stories.test_membership import partners
from tests.support.offers import offered
from tests.support.partners import share
from tests.support.processes import run_here
from tests.support.stepped.stories import eventually, story

RETRY = "rmb-peer dead retry --all"


async def order(site, payload, *, to="hq", command="order", **fields):
    await site.send(to, command, **{"keep": WEEK_S, "one_way": True, "json": payload, "ret": None} | fields)


async def fail(site, count=1, command="order"):
    for _ in range(count):
        request = await pop(site, keys.command_list(command))
        error = {"code": 500, "message": "no `table`\nhere"}
        await site.redis.lpush(request["ret"], json.dumps({"ref": request["ref"], "dst": request["src"], "err": error}))


async def warning(site, count):
    await eventually(lambda: any(f"messages: {count}, from" in one.cause for one in site.listed()))
    return await comes(site, "handler_failed", everywhere=False)


async def dead(site, *words):
    return await run_here(main, "dead", *words, "--redis", site.config.redis)


async def ask(site, problem, *flags):
    """Run the offered command. Return its exit code, and its result by site."""
    ended = await dead(site, *offered(problem.remedy, RETRY)[2:], "--json", *flags)
    return ended.code, {one["site"]: one for one in json.loads(ended.out)["sites"]}


@pytest.mark.release
@story
async def test_one_command_repairs_three_senders(network):
    hq, depot, ours, theirs = await partners(network)
    shop, closed = await sites(network, "shop", "closed")
    await share(ours, theirs, hq)
    reload(hq, allow=("depot@globex:order", "shop:order", "closed:order"))
    await asyncio.sleep(10)
    sent = Counter()
    for name, site in {"shop": shop, "closed": closed, "depot": depot}.items():
        for number in range(3):
            sent[f"{name} {number}"] += 1
            await order(site, f"{name} {number}", to="hq@acme" if site is depot else "hq", key=f"order-{number}")
    await eventually(lambda: hq.redis.llen("msgbus.order"), equals=9)
    await closed.stop()  # before its reports
    await fail(hq, 9)
    problem = await warning(hq, 9)
    await comes(hq, "handler_failed")
    assert "depot@globex (3)" in problem.cause and "error 500: no `table`\nhere" in problem.cause

    assert (await ask(hq, problem, "--dry-run"))[1]["shop"]["resent"] == 0
    code, result = await ask(hq, problem, "--timeout", "0.1")  # it would wait for the closed site in real time
    assert (code, sorted(result), result["closed"]["waiting"]) == (0, ["closed", "depot@globex", "shop"], 3)
    assert "closed (3; asked, no answer yet)" in (await warning(hq, 3)).cause
    await eventually(lambda: hq.redis.llen("msgbus.order"), equals=6)
    assert list((await ask(hq, problem, "--timeout", "0.1"))[1]) == ["closed"]
    await restart(hq, allow=("depot@globex:order", "shop:order", "closed:order"))
    await closed.start()

    ran = [await serve(hq, "order") for _ in range(9)]
    assert Counter(ran) == sent
    assert [one for one in ran if one.startswith("closed")] == ["closed 0", "closed 1", "closed 2"]
    await healthy(hq, shop, closed, depot)
    await asyncio.sleep(120)
    assert not await hq.redis.exists("msgbus.order", durable_keys.FAILURE_SENDERS, durable_keys.RESEND_SENDERS)
    assert not any([await site.redis.xlen(keys.DEAD) for site in (hq, shop, closed, depot)])


@pytest.mark.release
@story
async def test_a_sender_resends_only_what_is_safe(network):
    hq, shop, depot = await sites(network, "hq", "shop", "depot")
    await order(shop, "given up")
    await fail(hq)
    await paste(shop, await comes(shop, "durable_failed", everywhere=False), "rmb-peer dead acknowledge")
    await order(shop, "retried there")
    await fail(hq)
    await warning(hq, 2)
    await paste(shop, await comes(shop, "durable_failed", everywhere=False), "rmb-peer dead retry")
    await warning(hq, 1)
    await fail(hq)
    await warning(hq, 2)

    await order(shop, "told", ret="errors")
    await order(shop, "old", key="4711", one_way={"supersede": True})
    await order(shop, "to both", dst=["hq", "depot"], ret="rmb-call.lib.gone", receipt="accepted")
    await order(depot, "denied")
    await fail(hq, 4)
    await fail(depot)
    await eventually(lambda: shop.redis.xlen(keys.DEAD), equals=6)
    await order(shop, "new", key="4711", one_way={"supersede": True})
    assert await serve(hq, "order") == "new"
    reload(depot, deny=(f"hq:{wire.RESEND_COMMAND}",))
    problem = await warning(hq, 5)
    until = offered(problem.remedy, "rmb-peer dead acknowledge --only handler")[-2:]
    await order(shop, "later")
    await fail(hq)
    await warning(hq, 6)

    code, result = await ask(hq, problem, *until, "--timeout", "60")
    assert (code, result["depot"]["left"]) == (1, {"denied": 1})
    assert [result["shop"][name] for name in ("resent", "gone", "left")] == [2, 0, {"acknowledged": 1, "told": 1}]
    assert [await serve(hq, "order") for _ in range(2)] == ["retried there", "to both"]
    mixed = await warning(hq, 4)
    assert mixed.remedy.startswith("remove the cause") and "ask the operator of" in mixed.remedy
    again = await dead(hq, "retry", "--at-senders", *until, "--dry-run")
    assert "not asked for: 1" in again.err
    await paste(hq, problem, "rmb-peer dead acknowledge --only handler")
    await warning(hq, 1)
    assert (await dead(hq, "acknowledge")).code == 0
    await healthy(hq)
    assert not any([await site.redis.llen("msgbus.order") for site in (hq, depot)])


@pytest.mark.parametrize(
    ("sites", "severity"), [(["depot@globex", "7@acme"], "warning"), (["depot@globex", "shop"], "error")]
)
def test_only_the_failed_messages_of_own_sites_wake_somebody(sites, severity):
    senders = [{"site": site, "count": 1, "asked": False, "left": {}} for site in sites]
    facts = {"command": "order", "count": 2, "error": "bug", "until": "1-0", "senders": senders, "more_senders": 0}
    assert [problem.severity for problem in handler_problems([facts])] == [severity]


def test_the_first_advice_is_the_operator_if_all_were_left():
    sender = {"site": "old", "count": 2, "asked": False, "left": {"TOLD": 2}}
    facts = {"command": "order", "count": 2, "error": "bug", "until": "1-0", "senders": [sender], "more_senders": 0}
    [problem] = handler_problems([facts])
    assert "from old (2). Left at old: 2 whose error the sending program may have read" in problem.cause
    assert problem.remedy.startswith("ask the operator of old") and RETRY in problem.remedy


@pytest.mark.release
@story
async def test_a_sender_that_gets_no_requests_polls_in_parts(network):
    hq, shop = await sites(network, "hq", "shop")
    request, unreachable = EndpointLink.request, shop.id

    def reject(link, twin, *others, **options):
        if twin != unreachable:
            return request(link, twin, *others, **options)
        rejection = asyncio.get_running_loop().create_future()
        rejection.set_result(NotAllowed(twin, wire.COMMAND))
        return rejection

    EndpointLink.request, wire.RESEND_UIDS_MAX = reject, 2  # a story has its own process
    command = "-it's an $order"
    for number in range(5):
        await order(shop, number + 1, command=command)
    await fail(hq, 5, command)
    await eventually(lambda: shop.redis.xlen(keys.DEAD), equals=5)
    await restart(shop)
    await paste(hq, await warning(hq, 5), RETRY)
    assert [await serve(hq, command) for _ in range(5)] == [1, 2, 3, 4, 5]
    await healthy(hq, shop)
    await eventually(lambda: shop.redis.exists(durable_keys.RESEND_POLLED), equals=0)


@story
async def test_no_retry_is_offered_for_an_oversized_message(network):
    [hq] = await sites(network, "hq", message_bytes_max=2**20)
    await order(hq, "x" * 2**20)
    remedy = (await comes(hq, "durable_failed", everywhere=False)).remedy
    assert "too large" in remedy and "dead retry" not in remedy
