"""The setups of a named network. Each is a function that gives a `Network` its relays and sites."""

import asyncio
import json
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.embedded.seaweed import ACCESS_KEY
from rmb_peer.endpoint.relay_plan import RELAYS_WANTED
from tests.integration.combinations.machines import CommandFailed, Relay, Site
from tests.support.bridges import Side
from tests.support.nats import connected, make_stream, nats_server
from tests.support.ports import server_port
from tests.support.px_members import cluster_files, member
from tests.support.s3 import s3_server, s3_store
from tests.support.services import valkey
from tests.support.topics import DIRECT
from tests.support.waiting import until, until_slowly

NETWORK = ("--network", "acme")


class Network:
    """What a feature runs in: an office, and shops that its rules know only as a group.

    Attributes:
        relays: the relays that run; the first one takes the operator's commands.
        has_partner: whether the shop and the last relay belong to another network.
        shop: the shop that stays.
        leaver: the shop that is removed, in a setup that has one.
        shops_rule: how the office's rules name the shops.
        topics: those that the office and the shops have in common.
    """

    def __init__(self, stack, folder, direct_links):
        self.stack, self.folder = stack, folder
        self.relay_stack = stack.push_async_exit(AsyncExitStack())  # ends last: a gateway without a relay stops slowly
        self.has_direct_links, self.has_partner = direct_links, False
        self.relays, self.sites = [], []
        self.office = self.shop = self.leaver = self.s3 = None
        self.shops_rule = "@shops"
        self.topics = ("open", "closed")
        self._has_bridges = False

    def new_relay(self, name):
        self.relays.append(relay := Relay(self.relay_stack, self.folder / name))
        return relay

    async def add_office(self, relay):
        self.office = await self._add_site(relay, "office", "offices", "--private-redis")

    async def add_shop(self, relay, name):
        """A shop has a Redis of its own, so that it can have a standby."""
        server, redis = await self.stack.enter_async_context(valkey(self.folder / f"{name}-redis", server_port()))
        shop = await self._add_site(relay, name, "shops", "--redis", server.url)
        shop.redis = redis
        shop.configure({"standby": True})
        return shop

    async def _add_site(self, relay, name, group, *flags):
        site = Site(self.stack, self.folder / name, name)
        await site.join(await relay.run("invite", "--for", name, "--group", group, "--once"), *flags)
        if self.has_direct_links:
            site.configure({"direct-listen": DIRECT[1]})
        self.sites.append(site)
        return site

    async def start_sites(self):
        """Write the rules, start the gateways, and wait until each has as many relays as it wants."""
        (order,) = self.stack.enter_context(cluster_files())
        await self.stack.enter_async_context(member(order))
        self.office.configure({"allow": [f"{self.shops_rule}:*"]})
        for site in self.sites:
            members = f"closed={self.office.known_as},{self.shops_rule}"
            if self.has_partner:
                members = f"closed={site.name},{self._readers(site)[0]}"
            site.configure({"topic-members": [members], "order": str(order), "order-groups": "bookings"})
        await asyncio.gather(*(site.start() for site in self.sites))
        wanted = 1 if self.has_partner else min(len(self.relays), RELAYS_WANTED)
        for site in self.sites:
            await until(partial(_relay_count, site.gateway), equals=wanted)

    async def start_bridges(self):
        """On first use, start a bridge at each site. The office and each shop replicate from each other."""
        if self._has_bridges:
            return
        self._has_bridges = True
        if self.has_direct_links:
            for site in self.sites:
                site.add_table("[bridge]", {"direct-listen": DIRECT[1]})
        else:
            await self._add_buckets()
        await self._add_streams()
        await asyncio.gather(*(site.start_bridge() for site in self.sites))

    async def _add_streams(self):
        enter = self.stack.enter_async_context
        for site in self.sites:
            server = await enter(nats_server(site.folder / "nats"))
            site.nats = Side(1, server, await enter(connected(NatsLogin((server.url,)))), site.folder)
            await make_stream(site.nats.connection, "ALL", "from.>")
            site.add_table("[bridge.nats]", {"server": server.url})
            offered = {"subject": f"from.{site.name}", "stream": "ALL", "readers": self._readers(site)}
            site.add_table("[[bridge.publish.subjects]]", offered)
            for source in self._sources(site):
                wanted = {"twin": source.known_as, "subject": f"from.{source.name}", "stream": "ALL"}
                site.add_table("[[bridge.subscribe.subjects]]", wanted)

    async def _add_buckets(self):
        server = await self.stack.enter_async_context(s3_server(self.folder / "s3"))
        self.s3 = await self.stack.enter_async_context(s3_store(server))
        login = {"endpoint": server.url, "access-key": ACCESS_KEY, "secret-key": server.secret_key}
        for site in self.sites:
            await self.s3.make_bucket(site.name)
            site.add_table("[bridge.s3]", login | {"poll-s": 1})
            site.add_table("[[bridge.publish.buckets]]", {"bucket": site.name, "readers": self._readers(site)})
            for source in self._sources(site):
                await self.s3.make_bucket(copy := f"{source.name}-at-{site.name}")
                wanted = {"twin": source.known_as, "bucket": source.name, "local-bucket": copy, "trash-days": 30}
                site.add_table("[[bridge.subscribe.buckets]]", wanted)

    def _readers(self, site):
        return [self.shops_rule if site is self.office else self.office.known_as]

    def _sources(self, site):
        return [other for other in self.sites if (other is self.office) != (site is self.office)]

    async def remove_leaver(self):
        """Run `rmb-relay remove`, and wait until the programs of the other sites have heard of it."""
        await self.relays[0].run("remove", self.leaver.name)
        for site in (self.office, self.shop):
            for program in filter(None, (site.gateway, site.bridge)):
                await program.event("the registry lists twins as deleted", twins=[self.leaver.twin])


@asynccontextmanager
async def running(setup, *, direct_links=False):
    """Build a setup, in a directory whose path is short enough for sockets."""
    with TemporaryDirectory(prefix="rmb") as folder:
        async with AsyncExitStack() as stack:
            net = Network(stack, Path(folder), direct_links)
            await setup(net)
            yield net


async def one_relay(net):
    await net.new_relay("first").start(*NETWORK)
    await _office_and_shop(net)
    await net.start_sites()


async def two_relays(net):
    """The second relay is added after the sites have joined, so they must find it by themselves."""
    await net.new_relay("first").start(*NETWORK)
    await _office_and_shop(net)
    await _second_relay(net)
    await net.start_sites()


async def primary_down(net):
    """The sites have never talked when the primary stops, and their bridges have never run."""
    await two_relays(net)
    primary = net.relays.pop(0)
    await until_slowly(lambda: _records_that_list(net.relays[0]), equals=[True] * len(net.sites))
    await primary.program.stop()


async def px_shared(net):
    """Three relays keep the registry in a px cluster."""
    configs = net.relay_stack.enter_context(cluster_files(("alpha", "beta", "gamma")))
    await asyncio.gather(*(net.new_relay(one.stem).start(*NETWORK, "--registry", f"px:{one}") for one in configs))
    await net.add_office(net.relays[0])
    net.shop = await net.add_shop(net.relays[1], "lisbon")
    await net.start_sites()


async def removal(net):
    """Two relays, and a second shop."""
    await net.new_relay("first").start(*NETWORK)
    await _second_relay(net)
    await _office_and_shop(net)
    net.leaver = await net.add_shop(net.relays[0], "porto")
    await net.start_sites()


async def two_networks(net):
    """The shop belongs to a partner. Each network has one relay, and shares its site: by name, and by group."""
    acme, globex = net.new_relay("acme"), net.new_relay("globex")
    await asyncio.gather(acme.start(*NETWORK), globex.start("--network", "globex"))
    await net.add_office(acme)
    net.shop = await net.add_shop(globex, "lisbon")
    await globex.run("partner", "join", await acme.run("partner", "invite", "globex"))
    await acme.run("partner", "share", "globex", "office")
    await globex.run("partner", "share", "acme", "@shops")
    net.has_partner, net.shops_rule, net.topics = True, "*@globex", ("closed",)
    net.office.known_as, net.shop.known_as = "office@acme", "lisbon@globex"
    net.shop.configure({"allow": ["office@acme:*"]})
    await net.start_sites()
    for site, other in (net.sites, reversed(net.sites)):
        await until_slowly(partial(_knows, site, other))


async def _knows(site, other):
    with suppress(CommandFailed):
        return await site.run("twin", "show", other.known_as)


async def _office_and_shop(net):
    await net.add_office(net.relays[0])
    net.shop = await net.add_shop(net.relays[0], "lisbon")


async def _second_relay(net):
    invitation = await net.relays[0].run("invite", "--relay")
    await net.new_relay("second").start("--join", invitation)


def _relay_count(gateway):
    return len({line["relay"] for line in gateway.events if line["event"] == "now connected"})


async def _records_that_list(relay):
    """For each twin, whether the relay's own copy of its record lists that relay."""
    return [relay.address in twin["relays"] for twin in json.loads(await relay.run("twins", "list", "--json"))]
