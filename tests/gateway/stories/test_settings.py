"""Problems come with mistakes in the settings, and go with their remedies."""

import asyncio
from dataclasses import replace

import pytest

from rmb_peer.commands import topic
from rmb_peer.gateway.app import Gateway
from rmb_peer.gateway.monitoring.status import PUBLISH_EVERY_S
from rmb_peer.protocol.errors import BadRequest
from tests.gateway.stories.steps import (
    comes,
    healthy,
    manage,
    publish,
    reload,
    restart,
    sites,
    subscribe,
)
from tests.support.offers import offered
from tests.support.processes import run_here
from tests.support.stepped.stories import eventually, story

pytestmark = pytest.mark.slow


@story
async def test_the_stored_status_follows_a_reload_at_once(network):
    def unreadable():
        raise BadRequest("invalid TOML")

    async def is_rejected():
        await asyncio.sleep(PUBLISH_EVERY_S / 10)
        return "reload_rejected" in hq.codes()

    [hq] = await sites(network, "hq")
    hq.gateway.reloads.reload(unreadable)
    assert await is_rejected()
    reload(hq)
    assert not await is_rejected()


@pytest.mark.release
@story
async def test_rules_are_wrong(network):
    [hq] = await sites(network, "hq")
    reload(hq, topic_ticket_file=network.folder / "missing")
    await comes(hq, "reload_rejected")
    reload(hq)
    await healthy(hq)

    reload(hq, deny=("@contracters:*",))
    await comes(hq, "deny_group_unknown")
    reload(hq)
    await healthy(hq)

    reload(hq, allow=("@offices:*",))
    await comes(hq, "group_unusable")
    await manage(network, "group", "add", "offices", "hq")
    await healthy(hq)

    reload(hq, allow=("*@globex:status",))
    await comes(hq, "access_held_closed")
    reload(hq, own_sites="allow")
    await healthy(hq)

    await restart(hq, name="head-office")
    await comes(hq, "name_ignored")
    await restart(hq)
    await healthy(hq)

    await restart(hq, name="head-office")
    problem = await comes(hq, "name_ignored", everywhere=False)
    await manage(network, *offered(problem.remedy, "rmb-relay rename")[1:])
    await healthy(hq)

    hq.config = replace(hq.config, standby=True)
    await restart(hq)
    standby = Gateway(replace(hq.config, http=None, deny=("99:*",)), hq.identity)
    network.stack.push_async_callback(asyncio.wait_for, asyncio.create_task(standby.run()), 60)
    network.stack.callback(standby.stop)
    await comes(hq, "standby_unreliable")
    reload(hq, deny=("99:*",))
    await healthy(hq)


@pytest.mark.release
@story
async def test_topics_cannot_reach_their_sites(network):
    hq, shop = await sites(network, "hq", "shop")
    reload(hq, allow=("shop:price",))
    await subscribe(hq, "news")
    await comes(hq, "topic_shut_out")
    reload(hq, allow=("shop:rmb.topic",))
    await comes(hq, "topic_without_allowed_site")
    await subscribe(shop, "news", via=[hq.id])
    await comes(hq, "topic_without_large_messages")
    reload(hq, own_sites="allow")
    await healthy(hq, shop)

    tickets = network.folder / "tickets"
    await run_here(topic.main, "ticket", "payroll", "--peer", str(hq.id), "--out", str(tickets))
    reload(hq, own_sites="allow", topic_ticket_file=tickets)
    await subscribe(hq, "payroll")
    await comes(hq, "topic_without_ticket_holder")
    reload(shop, topic_ticket_file=tickets)
    await subscribe(shop, "payroll")
    await healthy(hq, shop)

    await hq.redis.lpush("news", *["unread"] * 10_000)
    await publish(shop, "news", 1)
    await comes(hq, "topic_list_full")
    await hq.redis.delete("news")
    await eventually(lambda: [problem.code for problem in hq.listed()], equals=["topic_messages_dropped"])
    assert "has lost 1 of" in (await comes(hq, "topic_messages_dropped")).cause
    await restart(hq)
    assert "has lost 1 of" in (await comes(hq, "topic_messages_dropped")).cause
    await subscribe(hq, "news", exp=0)
    await healthy(hq)
