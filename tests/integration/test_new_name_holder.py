"""The name `hq` moves to another site of a named network."""

import base64
import json

import pytest

from rmb_peer.bridges.health import problems
from rmb_peer.bridges.runner import RunningBridge
from rmb_peer.commands.shared.bridge_file import BridgeFile
from rmb_peer.durable import keys
from rmb_peer.inspection.health import gateway_problems
from rmb_peer.protocol.directory.facts import Site
from rmb_peer.queues.codec.topic_messages import NewPublication, Subscription, write_publication, write_subscription
from rmb_peer.queues.keys import LOCAL_REQUESTS, PUBLICATIONS, SUBSCRIPTIONS
from rmb_peer.registry.errors import TwinChanged
from rmb_peer.registry.known_twins import open_known_twins
from rmb_peer.registry.network import feed
from tests.integration import test_following_relays
from tests.support.gateways import request_json
from tests.support.waiting import NEVER_S, until

pytestmark = pytest.mark.slow

network, short_times = test_following_relays.network, test_following_relays.short_times


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(feed, "PAUSE_S", 0.1)


async def run(net, *words):
    code, _, errors = await net.primary.now.command(*words)
    assert code == 0, errors


async def send(site, to, *texts, **fields):
    for text in texts:
        payload = base64.b64encode(text.encode()).decode()
        request = request_json(to, cmd="order", dat=payload, keep=600, receipt="accepted", ret=text, **fields)
        await site.redis.lpush(LOCAL_REQUESTS, request)
        assert not (await reply(site, text)).get("err")


async def reply(site, text):
    return json.loads(await until(lambda: site.redis.rpop(text)))


async def has(site, *texts):
    async def orders():
        found = await site.redis.lrange("msgbus.order", 0, -1)
        return tuple(base64.b64decode(json.loads(one)["dat"]).decode() for one in reversed(found))

    await until(orders, equals=texts)


async def shows_conflict(site, is_shown):
    async def shown():
        return "twin accept hq" in str(list(gateway_problems(await site.live(), None)))

    await until(shown, equals=is_shown)


@pytest.mark.release
async def test_in_a_conflict_only_that_names_messages_wait(network):
    old, shop = await network.site("hq"), await network.site("shop")
    await send(shop, "hq", "1")
    await has(old, "1")
    await shop.redis.lpush(SUBSCRIPTIONS, write_subscription(Subscription("1", "news", "news", author_names=("hq",))))
    await reply(shop, "news")
    await run(network, "rename", "hq", "hq-old")
    new = await network.site("hq", folder="new")
    await shows_conflict(shop, True)
    await send(shop, "hq", "2")
    await shop.stop()
    await shop.start()
    await send(shop, "hq", "3")
    await send(shop, "hq-old", "4")
    await has(old, "1", "4")
    await has(new)
    async with open_known_twins(shop.config.redis) as known:
        await known.name_pins().accept("hq")
    await has(new, "2", "3")
    await shows_conflict(shop, False)
    for site in old, new:
        await site.redis.lpush(
            PUBLICATIONS, write_publication(NewPublication(None, "news", b"1", None, None, (shop.id,)))
        )
    assert (await reply(shop, "news"))["src"] == str(new.id)


@pytest.mark.release
async def test_an_accepted_message_for_an_unpinned_name_waits_while_the_relay_knows_no_holder(network):
    async def is_unknown():
        return b"no site is named hq" in (await shop.redis.hget(f"{keys.STATE_PREFIX}hq", "error") or b"")

    await network.site("hq")
    shop = await network.site("shop")
    await run(network, "remove", "hq")
    await network.primary.stop()
    await send(shop, "hq", "1")
    await network.primary.start()
    await until(is_unknown)
    await has(await network.site("hq", folder="new"), "1")


@pytest.mark.release
async def test_messages_accepted_offline_go_to_the_new_holder_in_order(network):
    old, new = await network.site("hq"), await network.site("next")
    shop = await network.site("shop", follow_names=True, metered=True, allow=("hq:order",))
    await send(shop, "hq", "1")
    await has(old, "1")
    await network.primary.stop()
    await until(lambda: is_offline(shop))
    await run(network, "rename", "hq", "hq-old")
    await run(network, "rename", "next", "hq")
    await send(shop, "hq", "2", "3", ordering_key="till")
    await send(shop, old.id, "by-id", ordering_key="till")
    await send(new, shop.id, "from-new")
    await network.primary.start()
    await has(old, "1", "by-id")
    await send(shop, "hq", "4", ordering_key="till")
    await has(new, "2", "3", "4")
    await has(shop, "from-new")
    await send(old, shop.id, "from-old")
    assert (await reply(old, "from-old"))["err"]["code"] == 403


class GrownBackoff:
    """The backoff of a destination that has been unreachable for long."""

    pause_s = NEVER_S

    def next_s(self):
        return self.pause_s

    def lower_to(self, pause_s):
        self.pause_s = min(self.pause_s, pause_s)

    def reset(self):
        self.pause_s = 0.1


@pytest.mark.release
async def test_a_new_holder_that_starts_late_does_not_inherit_the_backoff(network, monkeypatch):
    async def waits_because(text):
        return text in (await shop.redis.hget(f"{keys.STATE_PREFIX}hq", "error") or b"").decode()

    monkeypatch.setattr("rmb_peer.durable.sending.sender.Sender._backoff", lambda _: GrownBackoff())
    shop = await network.site("shop", follow_names=True)
    new = await network.site("next")
    await new.stop()
    old = await network.site("hq")
    assert await shop.gateway.names.resolve("hq") == old.id
    await run(network, "remove", "hq")
    await until(lambda: shop.gateway.names.current_id("hq") is None)
    await send(shop, "hq", "1")
    await until(lambda: waits_because("was removed"))
    await run(network, "rename", "next", "hq")
    await until(lambda: waits_because("offline"))
    await new.start()
    await has(new, "1")


async def is_offline(site):
    return [link["connected"] for link in (await site.live()).get("relays", ())] == [False]


async def mark_as_sent(site, queue, **state):
    """Leave the state of a batch whose acknowledgement was lost."""
    order = await site.redis.hget(keys.TOTALS, "order")
    await site.redis.hset(f"{keys.STATE_PREFIX}{queue}", mapping={"sent": order, **state})


@pytest.mark.release
async def test_what_a_removed_holder_may_have_fails_and_the_rest_waits_for_the_next(network):
    old, shop = await network.site("hq"), await network.site("shop", follow_names=True)
    await old.stop()
    assert await shop.gateway.names.resolve("hq") == old.id  # else a slow lookup gives the name its own queue
    await send(shop, "hq", "1")
    await until(lambda: shop.redis.hget(f"{keys.STATE_PREFIX}{old.id}", "error"))
    await mark_as_sent(shop, old.id)
    await send(shop, "hq", "2")
    await run(network, "remove", "hq")
    assert "may have been delivered" in (await reply(shop, "1"))["err"]["message"]
    await mark_as_sent(shop, "hq", twin=old.id)
    await send(shop, "hq", "3")
    await has(await network.site("hq", folder="new"), "3")
    assert "may have been delivered" in (await reply(shop, "2"))["err"]["message"]


@pytest.mark.release
async def test_a_holder_that_the_directory_has_not_announced_is_not_followed(network):
    old, other = await network.site("hq"), await network.site("other")
    shop = await network.site("shop", follow_names=True)
    assert await shop.gateway.names.resolve("hq") == old.id
    await network.primary.now.live.writer.add(Site(other.id, other.identity.account, "hq"))
    shop.gateway.names.expire_names()
    with pytest.raises(TwinChanged, match="twin accept hq"):
        await shop.gateway.names.resolve("hq")


async def test_an_upgraded_primary_announces_an_earlier_replacement(network):
    old, new = await network.site("hq"), await network.site("next")
    shop = await network.site("shop", follow_names=True)
    assert await shop.gateway.names.resolve("hq") == old.id
    await run(network, "remove", "hq")
    await network.primary.now.live.writer.add(Site(new.id, new.identity.account, "hq"))  # all that 0.4.0 writes
    await network.primary.stop()
    await network.primary.start()
    await until(lambda: shop.gateway.names.peek_id("hq"), equals=new.id)


@pytest.mark.release
async def test_a_bridge_reports_a_former_holder_until_it_follows(network, tmp_path):
    old, shop = await network.site("hq"), await network.site("shop")
    _, path, _, secret = shop.flags(tmp_path)
    entry = "[[bridge.subscribe.subjects]]\nsubject = 'a'\nstream = 'A'\ntwin = 'hq'"
    (file := tmp_path / path).write_text(f"{file.read_text()}data = '{tmp_path}'\n{entry}")
    bridge = BridgeFile(file, {"mnemonic": secret})
    bridge._live.attach(shop.gateway.names._view)
    await bridge.named.resolve()
    assert bridge.named.read().subscribe[0].twin == old.id
    running = RunningBridge(bridge.named.read, bridge.identity(), file, names=bridge.named)
    await run(network, "rename", "hq", "hq-old")
    new = await network.site("hq", folder="new")
    await until(lambda: bridge.named.recheck_s == 0)
    for setting, holder in ("", old), ("follow-names = true\n", new):
        file.write_text(setting + file.read_text())
        assert await bridge.named.resolve()
        running.reload()
        assert bridge.named.read().subscribe[0].twin == holder.id
        assert ("twin accept hq" in str(problems(running._bridge.status()))) == (holder is old)
        restarted = BridgeFile(file, {"mnemonic": secret}).named
        await restarted.resolve()
        assert restarted.read().subscribe[0].twin == holder.id
        assert bool(restarted.problems()) == (holder is old)
