"""The relays of a network: joining, following, passing on, promotion, moving and retirement."""

import asyncio
import json
import time
from contextlib import AsyncExitStack
from dataclasses import replace
from ipaddress import ip_address
from types import SimpleNamespace

import pytest
from websockets.asyncio.client import connect
from websockets.exceptions import InvalidStatus

from relay.app import RelayApp
from relay.directory.addresses import AddressForbidden
from relay.directory.application import ALIASES_MAX, Application, NameTaken, listed_as
from relay.directory.relays import NetworkRelays
from relay.federation.address_policy import AddressPolicy
from relay.federation.identity import RelayIdentity
from relay.federation.outbound import sender, transport_selection
from relay.network.peer_state import PeerStates
from relay.network.peers import client
from relay.network.peers.client import RelaySigner
from relay.network.relay_invitations import RelayInvitations
from relay.registry.mirror.pages import PAGE
from relay.settings.flags import parse_arguments
from relay.start_failed import StartFailed
from relay.store import keys
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.directory.facts import Membership, Relay, Site
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.envelope import parse_envelope
from rmb_peer.protocol.invitation import Invitation
from rmb_peer.protocol.name_record import SignedName
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.token import make_token
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import sign_twin
from rmb_peer.runtime.network.relay_trust import RelayTrust
from tests.support.cluster import cluster, tolerate_stalls
from tests.support.directory import entry, key_of
from tests.support.hosted_registry import signer
from tests.support.named_network import Member, NamedRelay, relay_on
from tests.support.ports import server_port
from tests.support.services import put_back, snapshot, valkey
from tests.support.waiting import PATIENCE_S, until

slow = pytest.mark.slow


class Host:
    """A machine with a Redis, on which a relay is started and stopped."""

    def __init__(self, folder, server, redis):
        self.folder, self.url, self.redis = folder, server.url, redis
        self.port, self.stack, self.flags = server_port(), AsyncExitStack(), ()

    async def start(self, *flags):
        self.flags = flags or self.flags
        started = relay_on(self.redis, self.url, self.folder, *self.flags, port=self.port)
        self.relay = await self.stack.enter_async_context(started)
        return self.relay

    async def found(self, *flags, tls="off"):
        return await self.start("--network", "acme", "--tls", tls, *flags)

    async def join(self, primary, *words, tls="off"):
        self.invitation = await primary.invite("--relay", *words)
        return await self.start("--join", self.invitation.text(), "--tls", tls)

    async def stop(self):
        await self.stack.aclose()

    async def move(self):
        await self.stop()
        self.port = server_port()
        return await self.start()


@pytest.fixture
async def host(tmp_path):
    async with AsyncExitStack() as stack:

        async def make(name):
            (folder := tmp_path / name).mkdir()
            made = Host(folder, *await stack.enter_async_context(valkey(folder)))
            stack.push_async_callback(made.stop)
            return made

        yield make


@pytest.fixture
async def pair(host):
    a, b = await host("a"), await host("b")
    await b.join(await a.found())
    return a, b


def records(relay):
    return relay.app.network.registry


async def version_at(relay, member):
    return (twin := await records(relay).get(member.id)) and twin.version


async def listing(relay):
    code, out, errors = await relay.command("relays", "--json")
    assert code == 0, errors
    return json.loads(out)


async def peer_state(relay, other):
    return (await PeerStates(relay.redis).read()).peers.get(other.live.relay_key)


async def settle(relay, name, number):
    """Make a site that uses only this relay, without HTTP, so also with TLS."""
    member, primary = Member(number, signer(name)), relay[0]
    await primary.live.writer.add(Site(number, member.signer.account, name))
    twin = Twin(number, member.signer.account, frozenset([relay[-1].name]), None, 1)
    await records(primary).store(sign_twin(twin, member.signer))
    for one in relay:
        await until(lambda one=one: version_at(one, member))
    return member


def signed_in(relay, member):
    token = make_token(member.signer, Address(member.id, None), int(time.time()))
    trust = RelayTrust([f"{relay.name}={relay.app.tls_pin}"] if relay.app.tls_pin else [])
    tls = trust.tls_for("127.0.0.1", int(relay.name.rpartition(":")[2]), secure=bool(relay.app.tls_pin))
    return connect(f"{relay.url}/?{token}", ssl=tls, proxy=None)


def request(source, destination):
    envelope = Envelope(uid=f"u{time.monotonic_ns()}", timestamp=int(time.time()), expiration=60, signature=b"e" * 65)
    envelope.source.twin, envelope.destination.twin, envelope.request.command = source.id, destination.id, "echo"
    return envelope


async def next_error(session):
    while not (envelope := parse_envelope(await session.recv())).HasField("error"):
        pass
    return envelope.error.message


async def exchange(one, other):
    """Send a request each way between two (relay, member) pairs."""
    async with signed_in(*one) as first, signed_in(*other) as second:
        for sender, receiver, sent in (
            (first, second, request(one[1], other[1])),
            (second, first, request(other[1], one[1])),
        ):
            await sender.send(sent.SerializeToString())
            await until(receiver.recv, equals=sent.SerializeToString())  # an earlier one may be delivered again


@pytest.mark.release
@slow
async def test_a_relay_joins_copies_everything_and_passes_writes_on(host, caplog):
    caplog.set_level("DEBUG", "rmb")
    first, second = await host("a"), await host("b")
    porto = await (a := await first.found()).join("porto", "shops")
    name = SignedName.make(porto.signer, porto.id, "porto", 1).to_json()
    assert (await a.request("PUT", f"/twins/{porto.id}/name", name))[0] == 200
    b = await second.join(a)
    assert await b.live.store.digests() == await a.live.store.digests()
    assert (await b.request("GET", "/names/porto", key=porto.signer))[1]["twin"]["id"] == porto.id
    assert b.live.network.seed == a.live.network.seed and a.live.network.seed.hex() not in caplog.text

    status, body = await b.claim(signer("faro"), (await a.invite("--for", "faro", "--once")).ticket)
    faro = Member(body["id"], signer("faro"))
    assert (status, (await b.publish(faro))[0]) == (201, 201)
    assert (await version_at(a, faro), await version_at(b, faro)) == (1, 1)
    await exchange((a, porto), (b, faro))
    async with b.client(faro) as session:
        assert (await a.command("remove", "faro"))[0] == 0
        await session.wait_closed()

    await until(lambda: copies(a), equals={a.name: None, b.name: "current"})
    assert "this relay" in (await b.command("relays"))[1]


async def copies(relay):
    return {row["name"]: row["copy"] for row in (await listing(relay))["relays"]}


@slow
async def test_what_an_invitation_does_not_allow(pair, host):
    first, second = pair
    a, third = first.relay, await host("c")
    for_site, for_relay = await a.invite("--for", "porto"), await a.invite("--relay")
    assert (await a.claim(signer("porto"), for_relay.relay_ticket))[0] == 401
    revoked, expired = await a.invite("--relay", "--for", "old"), replace(for_relay, relay_ticket="late")
    assert (await a.command("invite", "--revoke", "old"))[0] == 0
    await RelayInvitations(a.redis, a.live.writer).add("late", "late", 1, 2, with_key=True)
    for invitation, reason in (
        (second.invitation, "is used"),
        (revoked, "revoked"),
        (expired, "has expired"),
        (replace(for_relay, relay_ticket=for_site.ticket), "not for a relay"),
    ):
        with pytest.raises(StartFailed, match=reason):
            await third.start("--join", invitation.text(), "--tls", "off")
    await third.redis.hset(keys.REGISTRY_RECORDS, 1, "{}")
    with pytest.raises(StartFailed, match="registry of its own, with 1 twins"):
        await third.start("--join", for_relay.text(), "--tls", "off")
    await third.redis.flushall()
    await third.start("--network", "globex", "--tls", "off")
    await third.stop()
    with pytest.raises(StartFailed, match="in another network, globex"):
        await third.start("--join", for_relay.text(), "--tls", "off")
    assert len(a.live.directory.relays) == 2


@pytest.mark.release
@slow
async def test_a_former_second_relay_joins_and_keeps_its_mailboxes(host):
    first, second = await host("a"), await host("b")
    a = await first.found("--registry-read", "all")
    porto, faro = await a.join("porto"), await a.join("faro")
    twin = Twin(faro.id, faro.signer.account, frozenset([f"127.0.0.1:{second.port}"]), None, 2)
    await records(a).store(sign_twin(twin, faro.signer))
    async with (await second.start("--registry", a.registry_url)).client(porto) as session:
        await session.send((sent := request(porto, faro)).SerializeToString())
        await until(lambda: second.redis.exists(keys.mailbox_key(Address(faro.id, None))))
    await second.stop()
    b = await second.start("--join", (await a.invite("--relay")).text())
    assert b.app.tls_pin is None  # as its sites expect
    async with b.client(faro) as session:
        assert parse_envelope(await session.recv()) == sent


@pytest.mark.release
@slow
async def test_promotion_and_the_return_of_the_old_primary(pair):
    first, second = pair
    a, b = first.relay, second.relay
    porto, faro, braga = [await a.join(name) for name in ("porto", "faro", "braga")]
    await until(lambda: version_at(b, braga))
    assert "responds" in (await b.command("promote"))[2] and "already" in (await a.command("promote"))[2]
    await second.stop()
    for unseen in (("group", "add", "shops", "porto"), ("rename", "faro", "lagos"), ("remove", "braga")):
        assert (await a.command(*unseen))[0] == 0
    await first.stop()

    b = await second.start()  # with the used invitation, and without the primary
    status, body = await b.publish(porto, 2)
    assert status == 503 and a.name in body["error"] and "rmb-relay promote" in body["error"]
    async with b.client(porto):
        pass
    code, _, errors = await b.command("promote")
    assert code == 0 and "relays remove" in errors
    assert (await b.publish(porto, 2))[0] == 200
    await b.live.writer.add(Membership(porto.id, "shops", False))
    lagos = await b.join("lagos")

    a = await first.start()
    assert (a.live.is_primary, await version_at(a, porto), await a.live.store.holder("lagos")) == (False, 2, lagos.id)
    assert set((await listing(a))["dropped"]) == {
        f"adding twin {porto.id} to shops",
        f"twin {faro.id} has lost the name lagos to twin {lagos.id}: rename it",
    }
    await until(lambda: braga.id in b.live.directory.removed)
    await until(lambda: b.redis.llen(keys.NETWORK_DROPPED))
    assert (await a.publish(porto, 3))[0] == 200 and await version_at(b, porto) == 3


@pytest.mark.release
@slow
async def test_a_relay_without_the_key_is_not_promoted(host):
    a = await (await host("a")).found()
    b = await (await host("b")).join(a, "--without-key")
    code, _, errors = await b.command("promote", "--force")
    assert (code, b.live.network.seed) == (1, None) and f"these relays hold it: {a.name}" in errors


@slow
async def test_a_restored_primary_catches_up_before_it_serves(pair):
    first, second = pair
    porto, faro = await first.relay.join("porto"), await first.relay.join("faro")
    backup = await snapshot(first.redis)
    braga = await first.relay.join("braga")
    await first.relay.publish(porto, 2)
    await first.relay.command("remove", "faro")
    await until(lambda: faro.id in second.relay.live.directory.removed)
    await first.stop()
    await put_back(first.redis, {key: value for key, value in backup.items() if b"lease" not in key})
    a = await first.start()
    assert [await version_at(a, member) for member in (porto, faro, braga)] == [2, None, 1]
    assert a.live.is_primary and await a.live.store.digests() == await second.relay.live.store.digests()


@slow
async def test_a_primary_that_was_restored_to_before_a_relay_joined_learns_of_it(host):
    first, second = await host("a"), await host("b")
    invitation = await (await first.found()).invite("--relay")
    backup = await snapshot(first.redis)
    b = await second.start("--join", invitation.text(), "--tls", "off")
    porto = await first.relay.join("porto")
    await until(lambda: version_at(b, porto))
    await first.stop()
    await put_back(first.redis, {key: value for key, value in backup.items() if b"lease" not in key})
    await first.redis.delete(keys.REGISTRY_FEED)  # as `rmb-relay restore` does
    a = await first.start()
    await until(lambda: version_at(a, porto))
    with pytest.raises(StartFailed, match="is used"):
        await (await host("c")).start("--join", invitation.text(), "--tls", "off")


@slow
async def test_which_records_are_copied(pair):
    a, b = (one.relay for one in pair)
    porto, faro, braga = [await a.join(name) for name in ("porto", "faro", "braga")]
    await until(lambda: version_at(b, braga))
    await pair[0].stop()
    thief = signer("thief")
    forged = sign_twin(Twin(faro.id, thief.account, frozenset(), None, 9), thief).to_json()
    await b.redis.hset(keys.REGISTRY_RECORDS, faro.id, json.dumps(forged))
    await b.redis.zadd(keys.REGISTRY_CHANGES, {faro.id: await b.redis.incr(keys.REGISTRY_LAST_CHANGE)})
    await b.live.store.merge([entry(Membership(porto.id, "forged"))])
    for relay, member, version, name in ((b, porto, 2, "b"), (a, porto, 2, "a"), (b, braga, 2, "b")):
        twin = Twin(member.id, member.signer.account, frozenset([name]), None, version)
        await type(records(b))(relay.redis).store(sign_twin(twin, member.signer))
    a = await pair[0].start()
    assert (await version_at(a, faro), await version_at(a, braga)) == (1, 2)
    assert "@forged" not in await a.live.store.digests() and (await peer_state(a, b)).rejected >= 2

    async def relays_of_porto():
        return [(twin := await records(relay).get(porto.id)) and twin.relays for relay in (a, b)]

    await until(relays_of_porto, equals=[{"a"}, {"a"}])


@pytest.mark.release
@slow
@pytest.mark.parametrize("by_link", [True, False])
async def test_relays_with_their_own_tls_forward_also_after_moving(host, monkeypatch, by_link):
    if not by_link:
        monkeypatch.setattr(transport_selection, "offers_link", lambda card: False)
    first, second = await host("a"), await host("b")
    b = await second.join(a := await first.found(tls="own"), tls="own")
    porto, faro = await settle([a], "porto", 1), await settle([a, b], "faro", 2)
    await exchange((a, porto), (b, faro))
    for mover, other in ((second, first), (first, second)):
        before, moved = mover.relay.name, await mover.move()
        listed = Relay(moved.live.relay_key, moved.url, moved.app.tls_pin, (before,), True)
        await until(lambda other=other, key=listed.key: other.relay.live.directory.relays[key], equals=listed)
        await exchange((first.relay, porto), (second.relay, faro))


@slow
async def test_a_move_waits_for_the_primary_and_cannot_be_replayed(pair):
    first, second = pair
    network_key, before = first.relay.live.network.key, second.relay.live.directory.relays[second.relay.live.relay_key]
    present = second.relay.live.directory.get(before.place).signature.hex()
    old = Application.make(network_key, before, present, RelaySigner(second.relay.app.identity).sign).to_json()
    await first.stop()
    b = await second.move()
    assert "does not list this relay's address" in (await listing(b))["problem"]
    a = await first.start()
    await until(lambda: a.live.directory.relays[before.key].name, equals=b.name)
    path = f"/network/relays/{before.key.hex()}"
    assert (await a.request("PUT", path, old))[0] == 409
    present = a.live.directory.get(before.place).signature.hex()
    stolen = Application.make(network_key, before, present, RelaySigner(RelayIdentity(key_of(1))).sign)
    assert (await a.request("PUT", path, stolen.to_json()))[0] == 403
    for garbage in ([], {}, old | {"url": "ws://a/b"}, old | {"aliases": [1]}, old | {"key": "00"}):
        assert (await a.request("PUT", path, garbage))[0] == 400

    async def problem():
        return (await listing(b))["problem"]

    await until(problem, equals=None)


@pytest.mark.release
@slow
async def test_a_start_does_not_move_a_relay_by_mistake(pair):
    first, second = pair
    before = dict(first.relay.live.directory.relays)
    await second.stop()
    place = ["--listen", f"127.0.0.1:{second.port}", "--redis", second.url, "--data", str(second.folder)]
    with pytest.raises(StartFailed, match="is a name of another relay"):
        await RelayApp(parse_arguments([*place, "--domain", first.relay.name], raises=True)).__aenter__()
    async with RelayApp(parse_arguments([*place, "--drain-s", "0"], raises=True)):
        assert first.relay.live.directory.relays == before


def test_a_listed_relay_may_have_a_private_address():
    relays = [Relay(key_of(1), "wss://10.0.0.7:8443"), Relay(key_of(2), "wss://b.internal", None, ("old.internal",))]
    live = SimpleNamespace(directory=Directory(map(entry, relays)), listeners=[], network=SimpleNamespace(name="acme"))
    places = AddressPolicy(frozenset(), network=NetworkRelays(live))
    assert [places.url("10.0.0.7:8443"), places.url("old.internal")] == [
        "https://10.0.0.7:8443/",
        "https://b.internal/",
    ]
    places.check_address("b.internal:443", private := ip_address("10.0.0.8"))
    for name in ("b.internal:6379", "old.internal:443"):
        with pytest.raises(AddressForbidden):
            places.check_address(name, private)


@pytest.mark.release
@slow
async def test_a_directory_of_several_pages_is_copied(host):
    a = await (await host("a")).found()
    sites = [Member(number, signer(f"site {number}", "ed25519")) for number in range(1, PAGE + 20)]
    await a.live.writer.add(*(Site(site.id, site.signer.account) for site in sites))
    for site in sites:
        await records(a).store(sign_twin(Twin(site.id, site.signer.account, frozenset(), None, 1), site.signer))
    b = await (await host("b")).join(a)
    await until(lambda: b.redis.hlen(keys.REGISTRY_RECORDS), equals=len(sites))
    assert await b.live.store.digests() == await a.live.store.digests()


def test_an_invitation_is_read_from_a_file(tmp_path):
    text = Invitation("wss://a.example.org", key_of(1), network_key=key_of(2), relay_ticket="Ticket").text()
    (file := tmp_path / "invitation").write_text(f"{text}\n")
    assert parse_arguments(["--join-file", str(file)], raises=True).network.join == text


def test_former_names_are_bounded_and_stay_with_their_relay():
    directory = Directory([entry(Relay(key_of(1), "wss://a", None, ("old-a",)))])
    for number in range(ALIASES_MAX + 2):
        fact = listed_as(directory, Relay(key_of(2), f"wss://b{number}", None, ("a", "second")))
        directory.merge(entry(fact, number + 2))
    assert fact.aliases == ("second", *(f"b{number}" for number in range(ALIASES_MAX, 1, -1)))
    for name in ("a", "old-a"):
        with pytest.raises(NameTaken, match="relays remove a"):
            listed_as(directory, Relay(key_of(2), f"wss://{name}"))


@slow
@pytest.mark.parametrize("is_running", [True, False])
async def test_a_removed_relay_is_left_out_and_says_so(pair, is_running):
    first, second = pair
    a, b = first.relay, second.relay
    porto, faro = await settle([a], "porto", 1), await settle([a, b], "faro", 2)
    await exchange((a, porto), (b, faro))
    assert "this is the primary" in (await a.command("relays", "remove", a.name))[2]
    assert "only at its primary" in (await b.command("relays", "remove", a.name))[2]
    async with b.client(faro) as session:
        if not is_running:
            await second.stop()
        code, _, errors = await a.command("relays", "remove", b.name)
        assert code == 0 and "holds the network's key" in errors
        await session.wait_closed()
        assert ("this relay was removed" in session.close_reason) == is_running
    await until(lambda: len(a.live.directory.relays), equals=1)
    b = b if is_running else await second.start()
    with pytest.raises(InvalidStatus) as rejected:
        await b.client(faro)
    assert b"this relay was removed" in rejected.value.response.body

    async def problem():
        return "was removed from the network" in ((await listing(b))["problem"] or "")

    await until(problem)
    status, body = await b.app.readiness.ask()
    assert (status, "removed from" in body["reason"]) == (503, True)
    assert "removed from" in (await b.command("invite", "--address"))[2]
    async with a.client(porto) as session:
        await session.send(request(porto, faro).SerializeToString())
        async with a.client(faro) as moved:  # its record still lists only the removed relay
            assert parse_envelope(await moved.recv()).source.twin == porto.id


@pytest.mark.ci_rows("True")
@slow
@pytest.mark.parametrize("is_allowed", [False, True])
async def test_a_relay_outside_the_directory_needs_a_flag(host, is_allowed):
    first, second = await host("a"), await host("b")
    name = f"127.0.0.1:{second.port}"
    a = await first.found("--registry-read", "all", *(["--federation-allow", name] * is_allowed))
    porto, faro = await a.join("porto"), await a.join("faro")
    await records(a).store(sign_twin(Twin(faro.id, faro.signer.account, frozenset([name]), None, 2), faro.signer))
    outside = await second.start("--registry", a.registry_url)
    if is_allowed:
        await exchange((a, porto), (outside, faro))
        return
    for relay, source, destination in ((a, porto, faro), (outside, faro, porto)):
        async with relay.client(source) as session:
            await session.send(request(source, destination).SerializeToString())
            assert "a relay of the network acme" in await next_error(session)


@pytest.mark.release
@slow
async def test_a_wrong_clock_is_named(pair, monkeypatch):
    a, b = (one.relay for one in pair)
    headers = client.Credentials.headers
    monkeypatch.setattr(client.Credentials, "headers", lambda self, url, now_s: headers(self, url, now_s + 900))
    await pair[1].stop()
    b = await pair[1].start()
    assert "its clock and this relay's differ" in (await copies(b))[a.name]


@pytest.mark.release
@slow
async def test_two_processes_on_a_cluster(host, tmp_path, monkeypatch):
    tolerate_stalls(monkeypatch)
    porto = await (a := await (await host("a")).found()).join("porto")
    (folder := tmp_path / "cluster").mkdir()
    async with cluster(folder) as (nodes, redis), AsyncExitStack() as stack:
        join = ["--join", (await a.invite("--relay")).text(), "--tls", "off", "--redis-cluster", nodes[0].url]
        port, started = server_port(), []
        for address in ("127.0.0.1", "127.0.0.2"):
            place = ["--listen", f"{address}:{port}", "--domain", f"127.0.0.1:{port}", "--data", str(folder)]
            app = RelayApp(parse_arguments([*join, *place, "--drain-s", "0"], raises=True))
            started.append(NamedRelay(await stack.enter_async_context(app), redis, nodes[0].url))
        faro = await settle([a, started[0]], "faro", 2)
        await exchange((a, porto), (started[1], faro))
        assert (await started[0].command("promote", "--force"))[0] == 0
        await until(lambda: [relay.live.is_primary for relay in (a, *started)], equals=[False, True, True])


@pytest.mark.release
@slow
async def test_a_running_relay_whose_redis_is_emptied_copies_the_records_again(pair):
    a, b = (machine.relay for machine in pair)
    porto = await settle((a, b), "porto", 7)
    await settle((a, b), "faro", 8)

    async def has_read_all():
        return (state := await peer_state(a, b)) and state.compared_s and state.after == await position()

    async def position():
        return (await records(b).changes(None, 1)).next

    await until(has_read_all)
    await a.redis.flushall()
    await until(lambda: version_at(a, porto))


@pytest.mark.release
@slow
async def test_what_waits_for_a_failed_relay_goes_to_a_site_that_connects_here(pair, monkeypatch):
    async def sleep_without_retry(self, _):
        if self.health.failures:
            is_waiting.set()
            await until(lambda: self._is_stale)
        await self._wake.wait()

    is_waiting = asyncio.Event()
    monkeypatch.setattr(sender.RelaySender, "_sleep", sleep_without_retry)
    a, b = pair
    shop = await a.relay.join("shop")
    hq = await a.relay.join("hq")
    await b.relay.publish(hq, 2)
    await until(lambda: version_at(b.relay, shop))
    await a.stop()
    async with asyncio.timeout(PATIENCE_S), b.relay.client(hq) as caller:
        await caller.send(request(hq, shop).SerializeToString())
        await is_waiting.wait()
        async with b.relay.client(shop) as receiver:
            assert parse_envelope(await receiver.recv()).source.twin == hq.id
