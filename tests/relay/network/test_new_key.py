"""Relays follow a replaced signing key, and drop all that the former one has signed."""

from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
from websockets.exceptions import ConnectionClosed, InvalidStatus

from relay.directory.identity import NetworkIdentity, keep_network, parse_network, read_network
from relay.directory.live import RIVAL_KEY, LiveDirectory
from relay.directory.reset import reset_directory
from relay.directory.store import EVERY_CHANNEL, KEY_REPLACED, DirectoryStore
from relay.federation.identity import RelayIdentity
from relay.federation.outbound import post_transport
from relay.federation.outbound.post_responses import outcome_of
from relay.network.peer_state import PeerStates
from relay.network.peers import follower, new_key
from relay.registry.store import RegistryStore
from relay.store import keys
from rmb_peer.protocol.directory.entry import Version
from rmb_peer.protocol.directory.facts import Primary, Relay, Removal, Retirement, Site, Suspension, fact_of, sign_fact
from rmb_peer.protocol.directory.keys_fact import Keys
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.envelope import parse_envelope
from rmb_peer.protocol.signatures import Ed25519Signer
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import sign_twin
from rmb_peer.registry.errors import RegistryUnavailable
from tests.relay.network import test_relays
from tests.relay.network.test_relays import request, settle, signed_in, version_at
from tests.support.directory import key_of
from tests.support.hosted_registry import signer
from tests.support.waiting import until

pytestmark = pytest.mark.slow

host, pair = test_relays.host, test_relays.pair

RECOVERY, THIEF = signer("recovery"), signer("thief")
FIRST = NetworkIdentity("acme", Ed25519Signer(b"0" * 32).account, b"0" * 32)
PRIMARY = Primary("acme", key_of(1))


@pytest.fixture
async def redis(host):
    return (await host("a")).redis


def signed(network, *facts, epoch=1):
    return [sign_fact(network.signer(), fact, Version(epoch, at)) for at, fact in enumerate(facts, 1)]


def generation(number, *facts, first=FIRST, recovery=RECOVERY):
    """Return the network with a new signing key, and its directory."""
    new = replace(first, seed=bytes([number]) * 32)
    stated = Keys.first(first.signer(), recovery).replaced(first.key, recovery, new.signer().account, number)
    entries = signed(new, stated, *facts)
    return replace(new, known=first.keys.after(entries)), entries


async def stored(redis):
    return (await DirectoryStore(redis).catch_up(Directory(), EVERY_CHANNEL))[0]


async def problem(redis):
    return (await PeerStates(redis).read()).problem


async def no_keys():
    """Restore nothing: these processes have no keys of their own."""


async def process(redis):
    live = LiveDirectory(redis, await keep_network(redis, FIRST), PRIMARY.relay, restore_keys=no_keys, shared=None)
    await live.look()
    return live


async def test_a_reset_undoes_what_void_entries_did_to_the_registry(redis):
    store, registry = DirectoryStore(redis), RegistryStore(redis)
    site = {n: Site(n, signer(str(n)).account, f"s{n}") for n in range(1, 7)}
    await store.merge(signed(FIRST, *site.values()))
    for n in range(1, 6):
        await registry.store(sign_twin(Twin(n, site[n].account, frozenset(), None, 1), signer(str(n))))
    removals = [Removal(n, (site[n].account,)) for n in (2, 3)]
    await store.merge(signed(FIRST, Suspension(1), *removals, epoch=9999))
    feed = (await registry.changes(None, 1)).feed

    network, entries = generation(1, site[1], site[2], site[3], removals[1], Site(4, key_of(4)))
    assert await reset_directory(redis, network, entries)
    assert (await stored(redis), await read_network(redis)) == (entries, network)
    assert [await registry.id_of(one.account) for one in site.values()] == [1, 2, None, None, None, None]
    assert [n for n in site if await registry.get(n)] == [1]
    assert await registry.exclusions.ids() == {3}
    assert [await registry.exclusions.deleted_twin(site[n].account) for n in (2, 3)] == [None, 3]
    assert (await store.position()).latest == entries[-1].version
    assert (await registry.changes(None, 1)).feed != feed
    assert await redis.hget(keys.FORMAT, "version") == b"3"


async def test_no_process_writes_a_former_key_back_even_if_redis_is_emptied(redis):
    await DirectoryStore(redis).merge(signed(FIRST, PRIMARY, Site(7, key_of(7)), Removal(8, (key_of(8),))))
    live, (network, entries) = await process(redis), generation(2, PRIMARY, Site(8, key_of(8)))
    removed = live.directory.removed
    await reset_directory(redis, network, entries)
    assert not await reset_directory(redis, *generation(1, PRIMARY))
    with pytest.raises(RegistryUnavailable, match="replaced"):
        await live.writer.add(Suspension(8))
    await live.look()
    assert (live.network, removed) == (network, {})
    await redis.flushall()
    await live.look()
    assert (set(await stored(redis)), await read_network(redis)) == (set(entries), network)
    with pytest.raises(RegistryUnavailable, match="replaced"):
        await live.store.merge(signed(FIRST, Suspension(8)))
    assert await live.writer.add(Suspension(8))


async def test_a_start_completes_an_interrupted_reset(redis):
    await keep_network(redis, FIRST)
    network, entries = generation(1, PRIMARY)
    await DirectoryStore(redis).reset(network.keys, entries)
    await keep_network(redis, await read_network(redis))
    assert parse_network(await redis.get(keys.NETWORK)) == replace(network, seed=None)  # `restore` compares this


async def test_a_void_directory_stays_void_in_every_process_and_after_a_restart(redis):
    await DirectoryStore(redis).merge(signed(FIRST, PRIMARY))
    one, other = await process(redis), await process(redis)
    latest, forged = generation(2, Relay(key_of(2), "ws://127.0.0.1:2"))[1], Relay(key_of(3), "ws://127.0.0.1:3")
    for live, entries in ((one, latest + signed(FIRST, forged)), (other, generation(1)[1])):
        with pytest.raises(RegistryUnavailable, match=KEY_REPLACED):
            await live.learn(entries)
    assert one.later == other.later == (await process(redis)).later == latest
    with pytest.raises(RegistryUnavailable, match=KEY_REPLACED):
        await one.writer.add(Suspension(8))


async def test_the_first_recovery_key_stays_and_a_second_is_reported(redis):
    one, unaware = await process(redis), await process(redis)
    await one.store.merge(pinned := signed(FIRST, Keys.first(FIRST.signer(), RECOVERY)))
    await one.look()
    assert not await unaware.store.merge(signed(FIRST, Keys.first(FIRST.signer(), THIEF), epoch=9))
    taken = generation(9, recovery=THIEF)[1]
    with pytest.raises(RegistryUnavailable):
        await unaware.learn(taken)
    assert await one.learn(taken) == FIRST.keys.after(pinned)
    assert (await one.store.later(), await problem(redis)) == ([], RIVAL_KEY)
    await reset_directory(redis, *generation(1))
    await one.look()
    await one.learn(taken)
    assert not await problem(redis)


async def test_a_download_is_used_only_if_it_is_whole_and_valid():
    network, entries = generation(1, PRIMARY, relay := Relay(PRIMARY.relay, "ws://127.0.0.1:1"))
    whole = [one.to_json() for one in entries]

    def download(listed, more=False):
        reply = Mock(status=200, body={"feed": "f", "next": 1, "entries": listed, "more": more})
        return new_key._download(Mock(relay=relay, request=AsyncMock(return_value=reply)), network.keys)

    assert await download(whole) == entries
    for extra in (1, signed(FIRST, Suspension(1))[0].to_json()):
        with pytest.raises(RegistryUnavailable, match="invalid entry"):
            await download([*whole, extra])
    for missing in whole:
        with pytest.raises(RegistryUnavailable, match="only a part"):
            await download([one for one in whole if one != missing])
    with pytest.raises(RegistryUnavailable, match="has changed"):
        await download(whole, more=True)


async def replace_key(primary, entries):
    """Give a stopped relay a new signing key and relay key, and sign the sites and relays of `entries` again."""
    live, key = primary.relay.live, RelayIdentity(b"n" * 32).public_key
    facts = [Primary("acme", key), *(fact for fact in map(fact_of, entries) if isinstance(fact, Site))]
    relays = Directory(entries).relays
    facts += [relays.pop(live.relay_key)._replace(key=key), *(one._replace(has_key=False) for one in relays.values())]
    network, entries = generation(1, *facts, first=live.network)
    await primary.redis.set(keys.IDENTITY, (b"n" * 32).hex())
    await reset_directory(primary.redis, network, entries)
    return network.keys


async def test_a_relay_that_a_thief_has_led_away_returns_with_its_messages(pair, monkeypatch):
    monkeypatch.setattr(new_key, "RETRY_S_MAX", 0.05)
    monkeypatch.setattr(new_key, "PAGE", 2)
    a, b = pair
    porto, faro = await settle([a.relay, b.relay], "porto", 1), await settle([a.relay, b.relay], "faro", 2)
    braga = await settle([a.relay, b.relay], "braga", 3)
    evora = await settle([a.relay], "evora", 5)
    genuine, stolen = await stored(a.redis), a.relay.live.network
    spy = await settle([a.relay, b.relay], "spy", 4)
    async with signed_in(b.relay, porto) as session:
        for envelope in (waiting := request(porto, faro), request(porto, porto)):
            await session.send(envelope.SerializeToString())
        await session.recv()
    await a.stop()
    forged = signed(stolen, Retirement(a.relay.live.relay_key), Removal(3, (braga.signer.account,)), epoch=9999)
    body = {"entries": [one.to_json() for one in forged]}
    assert await b.relay.request("POST", "/network/entries", body) == (200, {"added": 2})

    async with signed_in(b.relay, spy) as session:
        new = await replace_key(a, genuine)
        with monkeypatch.context() as patch:  # a message reaches the second relay before the new key does
            patch.setattr(follower, "return_entry", AsyncMock())
            patch.setattr(follower.PeerFollower, "_introduce", AsyncMock())
            patch.setattr(post_transport, "outcome_of", posted := Mock(wraps=outcome_of))
            async with signed_in(await a.start(), evora) as sender:
                await sender.send((early := request(evora, faro)).SerializeToString())
                await until(lambda: posted.called)
        with pytest.raises(ConnectionClosed, match="new key"):
            await session.recv()
    await until(lambda: version_at(b.relay, braga))
    assert (b.relay.live.network.keys, b.relay.live.network.seed) == (new, None)
    assert set(await stored(b.redis)) == set(await stored(a.redis))
    async with signed_in(b.relay, braga), signed_in(b.relay, faro) as session:
        assert [parse_envelope(await session.recv()).uid for _ in range(2)] == [waiting.uid, early.uid]
    with pytest.raises(InvalidStatus):
        await signed_in(b.relay, spy)
    status, reply = await b.relay.request("POST", "/network/entries", body)
    assert (status, reply["entries"][0]["key"]) == (403, "keys")
    assert "lacks the new signing key" in (await b.relay.command("promote", "--force"))[2]


@pytest.mark.release
async def test_old_data_follows_or_says_why_not_and_a_new_relay_gets_the_secret(pair, host, tmp_path):
    a, b = pair
    porto, file = await settle([a.relay, b.relay], "porto", 1), str(tmp_path / "old.backup")
    assert (await a.relay.command("backup", file))[0] == 0
    await b.stop()
    await a.stop()
    new = await replace_key(a, await stored(a.redis))
    await a.redis.delete(keys.PROCESSES)
    code, _, errors = await a.relay.command("restore", "--replace", file)
    assert (code, "would bring the former keys back" in errors) == (1, True)
    await a.start()
    await b.start()
    await until(lambda: b.relay.live.network.keys, equals=new)

    c = await host("c")
    assert (await replace(a.relay, redis_url=c.url).command("restore", file))[0] == 0
    await c.found()
    await until(lambda: problem(c.redis))
    assert KEY_REPLACED in (await c.relay.command("relays"))[2]
    with pytest.raises(InvalidStatus, match="503"):
        await signed_in(c.relay, porto)
    status, reply = await c.relay.request("GET", "/network/sites/1", key=porto.signer)
    assert (status, reply["entries"][0]["key"], (await c.relay.app.readiness.ask())[0]) == (503, "keys", 503)

    await c.stop()
    await c.redis.flushall()
    await c.join(a.relay)
    assert (await c.relay.command("promote", "--force"))[0] == 0
    await until(lambda: b.relay.live.directory.is_primary(c.relay.live.relay_key))
