"""A request whose table has changed gets no verdict before the gateway knows, and keeps its place until then."""

import asyncio
import json
import time
from dataclasses import replace

import pytest
from redis import Redis

from rmb_peer.protocol.directory.facts import Membership
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.runtime.tunnel_reports import Outline, Question, Report, Verdict
from rmb_peer.sdk import Service
from tests.commands.conftest import redis as redis
from tests.commands.conftest import redis_url as redis_url
from tests.gateway.test_partner_rules import SHOP, Site


def table(word):
    return Outline(("serve db",), (("db", (word,)),), word)


def words(site, digest):
    verdict = site.rules.tunnels.answer(Question("1", digest, SHOP, "db").encode())
    return Verdict.decode(verdict).words if verdict else None


def test_the_gateway_answers_only_by_rules_that_are_ready(monkeypatch):
    site = Site()
    site.reloads.reload(lambda: replace(site.reloads.config, tables=table("99")))
    site.rules.restrict(site.gate)
    assert words(site, "99") == []
    tunnels = site.rules.tunnels
    tunnels.read = lambda: replace(site.reloads.config, tables=table("@shops"))
    tunnels.on_report("any", Report("1", "@shops", "", {}).encode())
    assert words(site, "@shops") is None
    tunnels._follow()
    site.view.tell(Membership(SHOP, "shops"))
    assert words(site, "@shops") is None
    site.rules.restrict(site.gate)
    assert words(site, "@shops") == ["@shops", "*"]
    site.view.tell(Membership(SHOP, "shops", False))
    monkeypatch.setattr("rmb_peer.gateway.configuration.live_rules.JOINING_S", 3600)
    assert words(site, "@shops") is None
    monkeypatch.setattr("rmb_peer.gateway.configuration.live_rules.JOINING_S", 0)
    assert words(site, "@shops") == []


@pytest.mark.parametrize("kind", [Question, Verdict])
@pytest.mark.parametrize("data", [b"", b"{}", b'["1", "", null, 1]'])
def test_malformed_messages(kind, data):
    with pytest.raises(ValueError, match=r"malformed|line 1"):
        kind.decode(data)


async def test_a_stop_leaves_an_undecided_request_in_its_place(redis_url):
    async def undecided(_request):
        service.stop()
        await asyncio.Event().wait()

    service = Service(redis_url)
    service.add("order", lambda _: b"")
    service.reject_with(undecided)
    fields = {"ver": 1, "src": "7", "cmd": "order", "dat": "", "ret": "replies", "exp": 3600, "now": int(time.time())}
    with Redis.from_url(redis_url) as redis:
        redis.lpush("msgbus.order", *(json.dumps(fields | {"ref": uid}) for uid in "12"))
        before = redis.lrange("msgbus.order", 0, -1)
        await service.serve()
        assert redis.lrange("msgbus.order", 0, -1) == before
        assert not redis.exists("replies")


@pytest.mark.parametrize(
    ("word", "deny", "waits"),
    [("faro", (), True), (str(SHOP), ("faro:db",), True), ("faro", (f"{SHOP}:db",), False), ("99", (), False)],
)
async def test_a_name_that_cannot_be_looked_up_is_no_denial(monkeypatch, word, deny, waits):
    async def unavailable(_name):
        raise RegistryUnavailable("the relay is down")

    site = Site()
    tables = Outline(("serve db",), (("db", (word,)),), word, sites=("faro",))
    site.reloads.reload(lambda: replace(site.reloads.config, tables=tables, deny=deny))
    names = site.rules._names()
    with monkeypatch.context() as outage:
        outage.setattr(names, "resolve", unavailable)
        await site.rules.refresher.refresh(names)
    site.rules.restrict(site.gate)
    assert words(site, word) == (None if waits else [])
    await site.rules.refresher.refresh(names)
    assert words(site, word) == []
