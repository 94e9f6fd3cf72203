"""The features, each as an async generator over a network and one of its shops.

Up to its `yield`, a feature shows that it works between the office and that shop. The rest runs only after the shop was
removed, and shows that nothing reaches or leaves it, also by what was open at the time.

A payload is a unique text. One that must never arrive starts with `LATE`, and `cells.py` looks for those after a later
message of the shop that stays has arrived.
"""

import asyncio
import json
import re
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from itertools import count, product

import pytest
from aiohttp import ClientSession, web
from aiohttp.test_utils import RawTestServer

from rmb_peer.gateway.configuration.config import load_site
from rmb_peer.http.base_url import BaseUrl
from rmb_peer.http.proxy.limits import Limits
from rmb_peer.http.proxy.server import Proxy
from rmb_peer.http.service import HttpService
from rmb_peer.sdk import Call, CallError, DirectClient, RelayUnavailable, SyncClient
from tests.integration.combinations.machines import CommandFailed, serve
from tests.integration.combinations.tunnels import Tunnel
from tests.support.s3 import contents
from tests.support.waiting import NEVER_S, PATIENCE_S, until, until_slowly

LATE = "late"
REMOVED = "removed|deleted"
"""What an error must say about a removed site."""

ENDED = "partnership with .* has ended"
"""What an error must say about a former partner's site."""

HOPELESS_S = 1
"""The timeout of a request that cannot succeed."""

_numbers = count()


def text(kind="text"):
    return f"{kind}-{next(_numbers)}"


def both_ways(net, shop):
    return (shop, net.office), (net.office, shop)


async def calls_work(net, shop):
    for caller, callee in both_ways(net, shop):
        assert await caller.run("call", callee.known_as, "who", text(), "--timeout", PATIENCE_S) == caller.known_as


async def calls_fail(net, shop):
    """The other shop has no rules, so only the removal protects it."""
    with pytest.raises(CommandFailed, match=REMOVED):
        await net.office.run("call", shop.known_as, "who", text(LATE))
    for callee in (net.office, net.shop):
        with pytest.raises(CommandFailed):
            await shop.run("call", callee.twin, "who", text(LATE), "--timeout", HOPELESS_S)


async def call(net, shop):
    await calls_work(net, shop)
    yield
    await calls_fail(net, shop)


async def stream(net, shop):
    async with AsyncExitStack() as stack:
        opened = {}
        for caller, callee in both_ways(net, shop):
            parts = caller.client.stream(callee.known_as, "count", text().encode(), timeout_s=PATIENCE_S)
            assert [part.json() async for part in parts] == [0, 1, 2]
            endless = caller.client.stream(callee.known_as, "endless", shop.name.encode(), timeout_s=NEVER_S)
            opened[caller] = await stack.enter_async_context(endless)
            assert (await anext(opened[caller])).payload == b"first"
        assert shop.name in net.office.streams
        yield
        with pytest.raises(CallError, match=REMOVED):
            await anext(opened[net.office])
        await until(lambda: shop.name not in net.office.streams)
        with pytest.raises(CallError):
            await anext(shop.client.stream(net.office.twin, "count", text(LATE).encode(), timeout_s=HOPELESS_S))


@asynccontextmanager
async def _http_ends(site):
    """Offer an HTTP service at a site, and yield the URL of its proxy."""

    async def page(request):
        site.received.append(request.path[1:])
        return web.Response(text=request.headers["X-Rmb-Source-Name"])

    async with AsyncExitStack() as stack:
        server = await stack.enter_async_context(RawTestServer(page))
        limits = {"workers": 1, "timeout_s": PATIENCE_S, "whole_bytes_max": 1000, "lease_s": PATIENCE_S, "retries": 0}
        serve(stack, HttpService(site.redis_url, "web", BaseUrl.parse(str(server.make_url(""))), **limits))
        proxy = Proxy(site.redis_url, "127.0.0.1", 0, None, Limits(4, 1000, PATIENCE_S, PATIENCE_S))
        stack.push_async_callback(asyncio.wait_for, asyncio.create_task(proxy.run()), PATIENCE_S)
        stack.callback(proxy.stop)
        await proxy.listening.wait()
        yield f"http://127.0.0.1:{proxy.port}"


async def http(net, shop):
    async with _http_ends(net.office) as at_office, _http_ends(shop) as at_shop, ClientSession() as session:

        async def get(url):
            async with session.get(url) as response:
                return response.status, await response.text()

        assert await get(f"{at_shop}/{net.office.known_as}/web/{text()}") == (200, shop.known_as)
        assert await get(f"{at_office}/{shop.known_as}/web/{text()}") == (200, net.office.known_as)
        yield
        status, body = await get(f"{at_office}/{shop.known_as}/web/{text(LATE)}")
        assert status >= 400 and any(word in body for word in REMOVED.split("|")), body
        with suppress(TimeoutError):  # until the site has heard of its removal
            status, body = await asyncio.wait_for(get(f"{at_shop}/{net.office.twin}/web/{text(LATE)}"), HOPELESS_S)
            assert status == 403 and "removed" in body, body


async def tcp_connection(net, shop):
    async with AsyncExitStack() as stack:
        tunnels = [await Tunnel(stack, *way).open() for way in both_ways(net, shop)]
        yield
        for tunnel in tunnels:
            await tunnel.is_cut(HOPELESS_S)


@asynccontextmanager
async def _listening(site, name):
    """Subscribe to a topic, and record its messages in `received`."""

    async def record():
        async for message in topic:
            if message.twin != site.twin:
                site.received.append(message.text())

    async with site.client.topic(name, last=10) as topic:
        recording = asyncio.create_task(record())
        try:
            yield topic
        finally:
            recording.cancel()
            await asyncio.wait([recording])


async def _is_heard(author, topic, listener):
    await topic.say((said := text(author.name)).encode())
    await until(lambda: said in listener.received)


async def _topic_links(site, kind):
    """The twins that are a site's `neighbors`, or its `direct` ones, in any topic."""
    try:
        shown = await site.run("topic", "peers", "--json")
    except CommandFailed as failed:  # the exit code is 1 without neighbors
        shown = failed.out
    return {twin for line in shown.splitlines() for twin in json.loads(line).get(kind, ())}


async def topic(net, shop):
    """An open topic, unless the shop is a partner's, and one that is closed by the group."""
    async with AsyncExitStack() as stack:
        pairs = [
            [await stack.enter_async_context(_listening(site, name)) for site in (net.office, shop)]
            for name in net.topics
        ]
        for at_office, at_shop in pairs:
            await _is_heard(net.office, at_office, shop)
            await _is_heard(shop, at_shop, net.office)
        yield
        await until_slowly(lambda: _has_no_link(net.office, shop, "neighbors"))
        for name, (at_office, at_shop) in zip(net.topics, pairs, strict=True):
            await at_shop.say(text(LATE).encode())
            await at_office.say((secret := text()).encode())
            async with _listening(net.shop, name) as at_other:
                await until(lambda secret=secret: secret in net.shop.received)
                await _is_heard(net.shop, at_other, net.office)
            assert secret not in shop.received


async def _has_no_link(site, other, kind):
    return other.twin not in await _topic_links(site, kind)


async def ordered_list(net, shop):
    async with net.office.client.order("bookings") as at_office, shop.client.order("bookings") as at_shop:
        sent = [(await at_shop.send(text()), shop.twin), (await at_office.send(text()), net.office.twin)]
        for order in (at_office, at_shop):
            seen = []
            async for message in order:
                seen.append((message.number, message.twin))
                if seen[-1] == sent[-1]:
                    break
            assert seen[-2:] == sent
    yield


async def _in_stream(site):
    return [message.payload.decode() for message in await site.nats.stored("ALL")]


async def _message_is_copied(source, target):
    await source.nats.say(f"from.{source.name}", (said := text()).encode())

    async def has_arrived():
        return said in await _in_stream(target)

    try:
        await until(has_arrived)
    except (Exception, asyncio.CancelledError):  # the timeout of the whole cell cancels this
        for site in (source, target):
            (status,) = await asyncio.gather(_bridge_status(site), return_exceptions=True)
            print(f"the bridge of {site.name}: {json.dumps(status, default=repr)}")
        raise


async def _no_message_is_copied(net, shop):
    await shop.nats.say(f"from.{shop.name}", (from_shop := text()).encode())
    await net.office.nats.say(f"from.{net.office.name}", (from_office := text()).encode())
    for source, target in both_ways(net, net.shop):
        await _message_is_copied(source, target)
    assert from_shop not in await _in_stream(net.office)
    assert from_office not in await _in_stream(shop)


async def nats_bridge(net, shop):
    """Also after a restart of the bridge: the shop's, and after a removal the office's, which still names the shop."""
    await net.start_bridges()
    for source, target in both_ways(net, shop):
        await _message_is_copied(source, target)
    assert await shop.bridge.stop() == 0
    await shop.start_bridge()
    await _message_is_copied(net.office, shop)
    yield
    await _no_message_is_copied(net, shop)
    assert await net.office.bridge.stop() == 0
    await net.office.start_bridge()
    await _no_message_is_copied(net, shop)


async def _copies(net, source, target):
    return await contents(net.s3, f"{source.name}-at-{target.name}")


async def _objects_are_copied(net, shop):
    key = text()
    for site in (net.office, shop):
        await net.s3.put(site.name, key, site.name.encode())

    async def have_arrived():
        return [(await _copies(net, *way)).get(key) for way in both_ways(net, shop)]

    await until_slowly(have_arrived, equals=[shop.name.encode(), net.office.name.encode()])


async def s3_bridge(net, shop):
    await net.start_bridges()
    await _objects_are_copied(net, shop)
    yield
    for site in (net.office, shop):
        await net.s3.put(site.name, LATE, b"1")

    async def has_arrived():
        return LATE in await _copies(net, net.office, net.shop)

    await until_slowly(has_arrived)
    await _objects_are_copied(net, net.shop)
    for way in both_ways(net, shop):
        assert LATE not in await _copies(net, *way)


async def _bridge_status(site):
    try:
        return json.loads(await site.run("bridge", "status", "--json"))
    except CommandFailed as failed:  # the exit code is 3 while a subscription has a problem
        return json.loads(failed.out)


async def _bridge_links(site):
    """The subjects of those subscriptions of a site's bridge that have a direct link."""
    subscribed = (await _bridge_status(site))["subscribed"]
    return {one["subject"] for one in subscribed if (one.get("direct_link") or {}).get("is_open")}


async def works_without_direct_links(net):
    """What `direct_links` sends stays on the relays, although both sites offer links."""
    await net.start_bridges()
    async with _listening(net.office, "closed") as at_office, _listening(net.shop, "closed") as at_shop:
        for _ in range(3):
            await _is_heard(net.office, at_office, net.shop)
            await _is_heard(net.shop, at_shop, net.office)
            for source, target in both_ways(net, net.shop):
                await _message_is_copied(source, target)
        for site in net.sites:
            assert (await _topic_links(site, "direct"), await _bridge_links(site)) == (set(), set())


async def direct_links(net, shop):
    """Of topics and of bridges."""

    async def links():
        of_topics, of_bridge = await _topic_links(net.office, "direct"), await _bridge_links(net.office)
        return [shop.twin in of_topics, f"from.{shop.name}" in of_bridge]

    await net.start_bridges()
    async with _listening(net.office, "open") as at_office, _listening(shop, "open") as at_shop:
        await until_slowly(links, equals=[True, True])
        await _is_heard(net.office, at_office, shop)
        await _is_heard(shop, at_shop, net.office)
        for source, target in both_ways(net, shop):
            await _message_is_copied(source, target)
        yield
        await until_slowly(links, equals=[False, False])
        await at_shop.say(text(LATE).encode())
        await at_office.say((secret := text()).encode())
        await _no_message_is_copied(net, shop)
        async with _listening(net.shop, "open"):
            await until(lambda: secret in net.shop.received)
        assert secret not in shop.received


async def client(net, shop):
    """With what the other features do not use: a batch and discovery."""
    calls = [Call(net.office.known_as, "who", text().encode()) for _ in range(2)]
    responses = await shop.client.call_many(calls, timeout_s=PATIENCE_S)
    assert [one.text() for one in responses] == [shop.known_as] * 2
    assert "who" in [one.command for one in (await shop.client.commands(net.office.known_as, timeout_s=30)).commands]
    assert (shop.twin, shop.known_as) in [(one.twin, one.name) for one in (await net.office.client.peers()).peers]
    yield
    assert shop.twin not in [one.twin for one in (await net.office.client.peers()).peers if one.state == "online"]
    with pytest.raises(CallError, match=REMOVED):
        await net.office.client.call(shop.twin, "who", text(LATE).encode())
    with pytest.raises(CallError):
        await shop.client.commands(net.office.twin, timeout_s=HOPELESS_S)


async def sync_client(net, shop):
    def ask(caller, callee, payload, timeout_s):
        with SyncClient(config=caller.folder) as blocking:
            return blocking.call(callee.known_as, "who", payload.encode(), timeout_s=timeout_s).text()

    assert await asyncio.to_thread(ask, shop, net.office, text(), PATIENCE_S) == shop.known_as
    yield
    with pytest.raises(CallError, match=REMOVED):
        await asyncio.to_thread(ask, net.office, shop, text(LATE), PATIENCE_S)
    with pytest.raises(CallError):
        await asyncio.to_thread(ask, shop, net.office, text(LATE), HOPELESS_S)


async def direct_client(net, shop):
    """With the site's settings. The gateway's Redis tells it about relays that were added later."""

    def new_client():
        site = load_site(shop.config)
        secret = shop.root_key.read_text().strip()
        access = {"registry": site.registry, "relay_pin": site.relay_pin, "known_twins": shop.redis_url}
        return DirectClient(secret, site.relay, **access)

    async with new_client() as direct:
        assert (await direct.call(net.office.known_as, "who", text().encode())).text() == shop.known_as
        yield
        with pytest.raises((CallError, RelayUnavailable)):
            await direct.call(net.office.twin, "who", text(LATE).encode(), timeout_s=HOPELESS_S)
    with pytest.raises(RelayUnavailable, match=REMOVED):
        await new_client().__aenter__()


async def doctor(net, shop):
    await shop.run("doctor", "--to", net.office.known_as)
    yield
    with pytest.raises(CommandFailed, match=REMOVED):
        await shop.run("doctor")
    with pytest.raises(CommandFailed, match=REMOVED):
        await net.office.run("doctor", "--to", shop.known_as)


async def durable_message(net, shop):
    """One waits while the shop's gateway restarts."""
    await shop.stop()
    await net.office.run("send", shop.known_as, "who", waiting := text())
    await shop.start()
    for sender, receiver in both_ways(net, shop):
        await sender.run("send", receiver.known_as, "who", text(), "--wait", "finished", "--timeout", PATIENCE_S)
    assert shop.received.count(waiting) == 1
    yield
    await shop.run("send", net.office.twin, "who", text(LATE))
    with pytest.raises(CommandFailed, match=REMOVED):
        await net.office.run("send", shop.known_as, "who", text(LATE))


async def standby(net, shop):
    async def take_over():
        waiting = await shop.new_gateway("standby")
        assert await shop.gateway.stop() == 0
        await waiting.event("gateway runs")
        shop.gateway = waiting

    await take_over()
    await calls_work(net, shop)
    yield
    await take_over()
    await calls_fail(net, shop)


async def key_rotation(net, shop):
    """The gateway keeps the working key."""

    async def rotate():
        file = shop.folder / f"{text()}.key"
        await shop.run("keys", "rotate", "--mnemonic-file", shop.root_key, "--out", file)
        return file

    async def office_knows_key():
        try:
            await shop.run("call", net.office.known_as, "who", text(), "--timeout", PATIENCE_S)
        except CommandFailed as error:
            if "error 104" not in str(error):
                raise
            return False
        return True

    shop.flags = ("--mnemonic-file", await rotate())
    await shop.stop()
    await shop.start()
    if len(net.relays) > 1:  # the office may ask a relay that has not copied the new key yet
        await until_slowly(office_knows_key)
    await calls_work(net, shop)
    yield
    with pytest.raises(CommandFailed, match=REMOVED):
        await rotate()
    await calls_fail(net, shop)


async def backup_and_restore(net, shop):
    """Of the shop's gateway and of a relay. The same backups are restored again after the removal."""
    relay = net.relays[0]
    of_relay, of_shop = (net.folder / f"{text()}.backup" for _ in range(2))

    async def restore(first_event):
        if shop.bridge is not None:  # it writes pinned keys to the same Redis, which must stay empty
            assert await shop.bridge.stop() == 0
        await shop.stop()
        await relay.program.stop()
        await shop.redis.flushall()
        await shop.run("restore", of_shop)
        await relay.run("restore", of_relay, "--replace")
        await relay.start()
        await shop.start(first_event)

    await shop.redis.set("ours", "kept")
    await shop.run("backup", of_shop)
    await relay.run("backup", of_relay)
    await restore("now connected")
    assert await shop.redis.get("ours") == b"kept"
    await calls_work(net, shop)
    yield
    await restore("a standby's check reached no relay")
    await calls_fail(net, shop)

    async def listed():
        return shop.name in await relay.run("sites")

    await until_slowly(listed, equals=False)


async def everything_stops_with_the_partnership(net):
    """One side ends it alone, while streams and connections are open and a topic and the bridges are in use."""
    ways = both_ways(net, net.shop)
    await net.start_bridges()
    if not net.shop.bridge.runs:  # since the restore
        await net.shop.start_bridge()
    await _objects_are_copied(net, net.shop)
    async with AsyncExitStack() as stack:
        topics = {site: await stack.enter_async_context(_listening(site, "closed")) for site in net.sites}
        streams = []
        for site, other in ways:
            await _message_is_copied(site, other)
            await _is_heard(site, topics[site], other)
            endless = site.client.stream(other.known_as, "endless", site.name.encode(), timeout_s=NEVER_S)
            streams.append(await stack.enter_async_context(endless))
            assert (await anext(streams[-1])).payload == b"first"
        tunnels = [await Tunnel(stack, *way).open() for way in ways]

        await net.relays[0].run("partner", "end", "globex")

        for opened in streams:
            with pytest.raises(CallError, match=ENDED):
                await asyncio.wait_for(anext(opened), PATIENCE_S)
        await until(lambda: not any(site.streams for site in net.sites))
        for tunnel in tunnels:
            await tunnel.is_cut(PATIENCE_S)
        for site, other in ways:
            await until_slowly(partial(_has_no_link, site, other, "neighbors"))
            await until_slowly(partial(_subscriptions_that_ended, site), equals=[True, True])
        for site in net.sites:
            await topics[site].say(text(LATE).encode())
            await site.nats.say(f"from.{site.name}", text(LATE).encode())
            await net.s3.put(site.name, LATE, b"1")
        for site, other in ways:
            for verb, to in product(("call", "send"), (other.known_as, other.twin)):
                waiting = ("--wait", "delivered") if verb == "send" else ()
                with pytest.raises(CommandFailed, match=ENDED):
                    await site.run(verb, to, "who", text(LATE), *waiting, "--timeout", PATIENCE_S)
            with pytest.raises(CallError, match=ENDED):
                await anext(site.client.stream(other.known_as, "count", text(LATE).encode(), timeout_s=PATIENCE_S))
            assert await site.run("call", site.name, "who", text(), "--timeout", PATIENCE_S) == site.name
        for site in net.sites:  # a restarted bridge asks again, and both poll the buckets meanwhile
            assert await site.bridge.stop() == 0
            await site.start_bridge()
            await until_slowly(partial(_subscriptions_that_ended, site), equals=[True, True])
        for site, other in ways:
            assert [one for one in site.received if one.startswith(LATE)] == []
            assert sum(one.startswith(LATE) for one in await _in_stream(site)) == 1, "only its own"
            assert LATE not in await _copies(net, other, site)


async def _subscriptions_that_ended(site):
    """For the subscription of a stream and that of a bucket, whether the status gives the end as their error."""
    status = await _bridge_status(site)
    return [bool(re.search(ENDED, json.dumps(part["subscribed"]))) for part in (status, status["buckets"])]
