"""A metered gateway polls hourly, so each group change in these tests has reached it in another way."""

from dataclasses import replace

import pytest

from relay.directory.store import DirectoryStore
from relay.network.announcer import Announcer
from rmb_peer.endpoint import directory_watch
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.network.feed import NetworkFeed
from tests.integration.test_following_relays import network, short_times  # noqa: F401
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture
def net(network):  # noqa: F811
    return network


@pytest.fixture
def polling(monkeypatch):
    """The decisions whether to poll often."""
    decisions, original = [], NetworkFeed.poll_often
    monkeypatch.setattr(NetworkFeed, "poll_often", lambda feed, on: (decisions.append(on), original(feed, on)))
    return decisions


async def change(relay, *words):
    code, _, errors = await relay.now.command("group", *words, "pump")
    assert code == 0, errors


async def may_call(site, expected):
    await until(lambda: site.gateway._rules.permits(site.id, "valve") is expected)


@pytest.mark.release
async def test_changes_apply_after_new_rules_and_an_outage_and_then_the_polls_end(net, polling):
    pump = await net.site("pump", metered=True, allow=("@admins:*",))
    await pump.uses(net.primary)
    await change(net.primary, "add", "admins")
    await may_call(pump, True)
    pump.gateway._rules._apply_access(replace(pump.config, deny=("@banned:*",)))
    await may_call(pump, True)
    await until(lambda: not polling[-1])
    await change(net.primary, "add", "banned")
    await may_call(pump, False)
    await net.primary.stop()
    await change(net.primary, "remove", "banned")
    await net.primary.start()
    await may_call(pump, True)
    await until(lambda: not polling[-1])


@pytest.mark.release
async def test_a_change_is_announced_by_a_relay_that_did_not_make_it(net):
    second = await net.relay("second")
    pump = await net.site("pump", metered=True, allow=("@admins:*",))
    await pump.uses(net.primary)
    await pump.stop()
    await pump.start(relay=(second.url,), relay_ticket_file=None)
    await pump.uses(second)
    for action in ("add", "remove"):
        await change(net.primary, action, "admins")
        await may_call(pump, action == "add")


async def test_a_relay_that_cannot_read_its_digests_makes_its_sites_poll(net, polling, monkeypatch):
    async def unavailable(*_):
        raise RegistryUnavailable("Redis is down")

    pump = await net.site("pump", metered=True, allow=("@admins:*",))
    await change(net.primary, "add", "admins")
    await may_call(pump, True)
    await until(lambda: polling[-1:] == [False])
    monkeypatch.setattr(DirectoryStore, "digests", unavailable)
    await until(lambda: polling[-1])


@pytest.mark.release
async def test_a_relay_that_announces_nothing_is_polled_and_reported(net, monkeypatch):
    async def is_reported():
        return "does not announce group changes" in await pump.problems()

    monkeypatch.setattr(directory_watch, "PROBLEM_S", 0)
    await net.primary.stop()
    with monkeypatch.context() as patch:
        patch.setattr(Announcer, "on_pong", lambda *_: None)
        await net.primary.start()
    pump = await net.site("pump", metered=True, allow=("@admins:*",))
    await until(is_reported)
    await change(net.primary, "add", "admins")
    await may_call(pump, True)
    await net.primary.stop()
    await net.primary.start()
    await until(is_reported, equals=False)
