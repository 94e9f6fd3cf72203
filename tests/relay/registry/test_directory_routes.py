"""The routes of a network's directory, over real HTTP and a real Redis."""

import asyncio
import time
from contextlib import asynccontextmanager
from itertools import count

import pytest
from aiohttp import ClientSession, web
from redis.asyncio import Redis

from relay.network.store import DirectoryStore
from relay.registry.access import RegistryAccess
from relay.registry.api import add_registry_routes
from relay.registry.directory_routes import ServedNetwork
from relay.registry.store import RegistryStore
from relay.signin.admission import Admission, AdmissionRule
from relay.signin.invitations import Invitations
from relay.signin.membership import AdmissionControl
from rmb_peer.protocol.directory.entry import Entry, digest_of
from rmb_peer.protocol.directory.facts import Membership, Removal, Site
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.urls import RegistryUrl
from tests.support.directory import NETWORK, entry, key_of
from tests.support.hosted_registry import Listener, record, serve, signer
from tests.support.waiting import until


class Served:
    """A registry with a directory. Its rate limits have a clock that stands still."""

    def __init__(self, redis):
        self.redis, self.records = redis, RegistryStore(redis, watch_poll_s=0.02)
        self.directory = DirectoryStore(redis)  # like a command, it does not notify the relay
        self.forged, self.now_s, self.sequence = [], 0.0, count(1)

    @asynccontextmanager
    async def running(self):
        app, names = web.Application(), set()
        rule = AdmissionRule(Admission("open"), gives_ids=True)
        members = AdmissionControl(rule, Invitations(self.redis, time.time), self.redis)
        access = RegistryAccess(members, self.records, names, (), time.time)
        network = ServedNetwork(DirectoryStore(self.redis), NETWORK.account, lambda: self.forged.append(1))
        options = {"access": access, "network": network, "clock": lambda: self.now_s}
        add_registry_routes(app, self.records, audience_names=names, **options)
        self.feed = app.on_shutdown[-1].__self__._feed
        async with serve(app) as url, ClientSession() as self.session:
            names.add(url.removeprefix("http://"))
            self.url = RegistryUrl(f"{url}/registry/v1", url.removeprefix("http://"))
            yield

    async def add(self, *facts):
        entries = [entry(fact, next(self.sequence)) for fact in facts]
        await self.directory.merge(entries)
        return [one.to_json() for one in entries]

    async def join(self, name):
        twin_id = (await self.records.claim(signer(name).account)).id
        await self.records.store(record(name, twin_id))
        return await self.add(Site(twin_id, signer(name).account, name))

    async def get(self, path, by="lisbon"):
        headers = Credentials(by and signer(by)).headers(self.url, int(time.time()))
        async with self.session.get(self.url.base + path, headers=headers) as response:
            return response.status, await response.json()

    async def post(self, entries):
        async with self.session.post(self.url.base + "/network/entries", json={"entries": entries}) as response:
            return response.status, await response.json()

    async def held(self, query, by="lisbon"):
        """Start a long poll, and return its task once it waits."""
        waiting, after = self.feed.waiting, (await self.get("/network/digests"))[1]["next"]
        task = asyncio.create_task(self.get(f"/changes?after={after}&wait=50&routine=0&{query}", by))
        await until(lambda: self.feed.waiting > waiting)
        return task


@pytest.fixture
async def s(store_of_worker):
    async with Redis.from_url(store_of_worker) as redis:
        await redis.flushall()
        served = Served(redis)
        await served.join("lisbon")
        listener = Listener(served.records)
        await until(lambda: served.records.watched)
        async with served.running():
            yield served
        await listener.stop()


async def test_a_site_is_found_by_id_and_by_name_until_it_is_removed(s):
    entries = await s.join("porto") + await s.add(Membership(2, "shops"))
    found = {"entries": entries, "twin": record("porto", 2).twin.id, "named": True}
    for path in ("/network/sites/2", "/network/names/porto"):
        status, body = await s.get(path)
        assert (status, body | {"twin": body["twin"]["id"]}) == (200, found)
    later = await s.add(Site(9, key_of(9), "porto"))
    assert await s.get("/network/names/porto") == (200, {"entries": later, "twin": None, "named": True})
    assert not (await s.get("/network/sites/2"))[1]["named"]
    removal = await s.add(Removal(9, (key_of(9),)))
    status, body = await s.get("/network/sites/9")
    assert (status, body["absent"], body["deleted"], body["entries"]) == (404, True, True, removal)
    for path in ("/network/sites/3", "/network/names/faro"):
        status, body = await s.get(path)
        assert (status, body.keys()) == (404, {"error", "absent"})


async def test_a_channel_is_read_in_pages_and_has_a_digest(s):
    shops = await s.add(*(Membership(twin, "shops") for twin in range(1, 4)))
    await s.add(Membership(1, "shops-north"))
    _, first = await s.get("/network/entries?channel=@shops&limit=2")
    _, second = await s.get(f"/network/entries?channel=@shops&after={first['next']}")
    assert (first["entries"] + second["entries"], first["more"], second["more"]) == (shops, True, False)
    digests = {"@shops": digest_of(map(Entry.from_json, shops)), "all": 0}
    now = {"feed": first["feed"], "next": second["next"], "digests": digests}
    assert await s.get("/network/digests?channels=all,@shops") == (200, now)
    assert (await s.get("/network/digests"))[1]["digests"].keys() == {"sites", "@shops", "@shops-north"}
    assert len((await s.get("/network/entries?channel=*"))[1]["entries"]) == 5
    assert (await s.get("/network/entries?channel=all&after=99"))[1]["feed"] != first["feed"]


async def test_a_change_by_a_command_ends_only_the_polls_of_its_channel(s):
    shops, common, relay = [await s.held(f"directory={channels}") for channels in ("all,@shops", "all", "*")]
    added = await s.add(Membership(7, "shops"))
    assert [(await poll)[1]["entries"] for poll in (shops, relay)] == [added, added]
    removal = await s.add(Removal(7, (key_of(7),)))
    _, page = await common
    assert page["entries"] == removal
    assert (await s.get(f"/changes?after={page['next']}&directory=all"))[1].keys() == {"feed", "next", "twins"}
