"""The routes of a network's directory, over real HTTP and a real Redis."""

import asyncio
import time
from contextlib import asynccontextmanager
from itertools import count

import pytest
from aiohttp import ClientSession, web

from relay.directory.store import DirectoryStore
from relay.monitoring.metrics import Metrics
from relay.network.directory_routes import ServedNetwork
from relay.registry.access import RegistryAccess
from relay.registry.api import add_registry_routes
from relay.registry.store import RegistryStore
from relay.signin.admission import Admission, AdmissionRule
from relay.signin.invitations import Invitations
from relay.signin.membership import AdmissionControl
from rmb_peer.protocol.directory.entry import Entry, digest_of
from rmb_peer.protocol.directory.facts import Membership, Relay, Removal, Retirement, Site, Suspension
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.urls import RegistryUrl
from rmb_peer.store.library import open_redis
from tests.support.directory import NETWORK, entry, key_of
from tests.support.hosted_registry import Listener, record, serve, signer
from tests.support.waiting import until


class Served:
    """A registry with a directory. Its rate limits have a clock that stands still."""

    def __init__(self, redis):
        self.redis, self.records = redis, RegistryStore(redis, watch_poll_s=0.02)
        self.records.exclusions.network = "acme"
        self.directory = DirectoryStore(redis)  # like a command, it does not notify the relay
        self.metrics, self.now_s, self.sequence = Metrics(), 0.0, count(1)

    @asynccontextmanager
    async def running(self):
        app, names = web.Application(), set()
        rule = AdmissionRule(Admission("open"), gives_ids=True)
        members = AdmissionControl(rule, Invitations(self.redis, time.time), self.redis)
        access = RegistryAccess(members, self.records, names, (), time.time)
        network = ServedNetwork(DirectoryStore(self.redis), NETWORK.account, self.metrics)
        options = {"access": access, "network": network, "clock": lambda: self.now_s}
        add_registry_routes(app, self.records, audience_names=names, **options)
        reads = app.on_shutdown[-1].__self__
        self.feed, self.limits = reads._feed, reads._limits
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

    async def post(self, entries, by=None):
        body, headers = {"entries": entries}, Credentials(by and signer(by)).headers(self.url, int(time.time()))
        async with self.session.post(self.url.base + "/network/entries", json=body, headers=headers) as response:
            return response.status, await response.json()

    async def held(self, query, by="lisbon"):
        """Start a long poll, and return its task once it waits."""
        waiting, after = self.feed.waiting, (await self.get("/network/digests"))[1]["next"]
        task = asyncio.create_task(self.get(f"/changes?after={after}&wait=50&routine=0&{query}", by))
        await until(lambda: self.feed.waiting > waiting)
        return task


@pytest.fixture
async def s(store_of_worker):
    async with open_redis(store_of_worker) as redis:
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


@pytest.mark.parametrize("query", ["directory=all", "directory=@shops", "excluded=1"])
@pytest.mark.parametrize("crowded", [False, True])
@pytest.mark.parametrize(
    ("fact", "status", "text"), [(Removal(2, (key_of(2),)), 403, "removed"), (Suspension(2), 401, "suspended")]
)
async def test_the_held_poll_of_an_excluded_site_ends_with_the_reason(s, query, crowded, fact, status, text):
    await s.join("porto")
    if crowded:  # so many unknown keys came from its address that the site is not recognised at first
        s.limits._strangers.charge("127.0.0.1", 1000, s.now_s)
    poll = await s.held(query, "porto")
    entries = await s.add(fact, Membership(1, "shops"))
    await s.records.store(record("lisbon", 1, 2))
    found, body = await poll
    assert (found, text in body.pop("error")) == (status, True)
    assert body == {"entries": entries[:1]} | ({"deleted": True} if status == 403 else {})


async def test_the_held_poll_of_a_retired_relay_ends_with_the_reason(s):
    await s.add(Relay(key := signer("relay").account, "wss://b.example.org"))
    poll = await s.held("directory=*", "relay")
    await s.add(Retirement(key))
    assert await poll == (401, {"error": "this relay has been removed from the network: ask for a new invitation"})


@pytest.mark.parametrize("path", ["sites/1", "names/lisbon", "entries?channel=all", "digests"])
async def test_a_stranger_reads_nothing(s, path):
    assert (await s.get(f"/network/{path}", None))[0] == 401


@pytest.mark.parametrize(
    "path",
    [
        "/network/entries",
        "/network/entries?channel=all&limit=1001",
        "/network/entries?channel=a%20b",
        "/network/digests?channels=all,",
        "/network/sites/0",
        "/network/names/Porto",
        "/changes?directory=*,all",
        "/changes?directory=" + ",".join(f"@g{number}" for number in range(101)),
    ],
    ids=lambda path: path[:40],
)
async def test_a_malformed_read_is_rejected(s, path):
    assert (await s.get(path))[0] == 400


async def test_only_new_entries_are_verified_and_they_end_the_polls(s, monkeypatch):
    old = [entry(Membership(twin, "shops"), 1).to_json() for twin in range(1, 9)]
    held = await s.add(*(Membership(twin, "shops", False) for twin in range(1, 9)))
    poll, new = await s.held("directory=all"), entry(Suspension(7)).to_json()
    verified, verify = [], Entry.verify
    monkeypatch.setattr(Entry, "verify", lambda one, key: verified.append(one.to_json()) or verify(one, key))
    assert await s.post([*held, *old, new, new]) == (200, {"added": 1})
    assert (verified, (await poll)[1]["entries"], s.metrics.directory_forged) == ([held[0], new], [new], 0)


async def test_a_forged_entry_ends_the_verification_and_is_counted_and_limited(s):
    first, second, third = (entry(Suspension(twin)).to_json() for twin in (7, 8, 9))
    status, body = await s.post([first, second | {"epoch": 2}, third])
    assert (status, body["added"], s.metrics.directory_forged) == (403, 1, 1)
    assert (await s.get("/network/entries?channel=all"))[1]["entries"] == [first]
    guess = first | {
        "signature": "65" + "00" * 64
    }  # the response must not tell a stranger that a greater entry is held
    assert [(await s.post([guess]))[0] for _ in range(10)] == [403] * 9 + [429]
    assert s.metrics.directory_forged == 10


@pytest.mark.parametrize(
    ("entries", "status"),
    [(None, 400), ([7], 400), ([entry(Suspension(7)).to_json()] * 501, 400), (["x" * 2**20], 413), ([], 200)],
    ids=["none", "number", "many", "large", "empty"],
)
@pytest.mark.filterwarnings("ignore:Sending a large body")
async def test_the_form_and_size_of_posted_entries_are_checked(s, entries, status):
    assert (await s.post(entries))[0] == status


async def test_a_removed_relay_shares_the_rate_limits_of_strangers(s):
    key, forged = signer("relay").account, [entry(Suspension(7)).to_json() | {"epoch": 2}]
    await s.add(Relay(key, "wss://b.example.org"))
    assert {(await s.post(forged, "relay"))[0] for _ in range(11)} == {403}
    await s.add(Retirement(key))
    assert [(await s.post(forged, "relay"))[0] for _ in range(11)] == [403] * 10 + [429]
    for _ in range(6):
        await s.get("/twins?limit=1000", None)
    assert (await s.get("/twins?limit=1000", "relay"))[0] == 429


async def test_no_other_read_delays_a_removal(s):
    """The sites and a stranger share an address, and each uses up a rate limit."""
    await s.join("porto")
    await s.add(Relay(signer("relay").account, "wss://b.example.org"))
    for by in (None, "lisbon", "porto"):
        statuses = [(await s.get("/twins?limit=1000", by))[0] for _ in range(7)]
        assert statuses == [200 if by else 401] * 6 + [429]
    assert {(await s.get("/twins?limit=1000", "relay"))[0] for _ in range(7)} == {200}
    poll = await s.held("directory=all")
    removal = await s.add(Removal(7, (key_of(7),)))
    assert (await poll)[1]["entries"] == (await s.get("/network/entries?channel=all"))[1]["entries"][1:] == removal


@pytest.mark.release
async def test_the_rate_limit_lets_a_site_load_100_000_entries_in_two_minutes(s):
    for start in (1, 501):
        await s.add(*(Membership(twin, "shops") for twin in range(start, start + 500)))
    loaded = waits = 0
    while loaded < 100_000 or not waits:
        status, body = await s.get("/network/entries?channel=@shops&limit=1000")
        loaded, waits = loaded + len(body.get("entries", ())), waits + (status == 429)
        s.now_s += status == 429
        assert s.now_s < 120 and loaded < 200_000
