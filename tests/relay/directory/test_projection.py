"""What the entries of the directory do to a running relay and its registry."""

import time
from functools import partial

import pytest
from websockets.exceptions import ConnectionClosed, InvalidStatus

from relay.directory.identity import NetworkIdentity, keep_network, read_network
from relay.store import keys
from rmb_peer.protocol.directory.facts import Removal, Site, Suspension
from rmb_peer.protocol.envelope import parse_envelope
from rmb_peer.protocol.name_record import SignedName
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import sign_twin
from rmb_peer.protocol.working_keys import with_new_root
from rmb_peer.registry.errors import RegistryUnavailable
from tests.support.directory import key_of
from tests.support.hosted_registry import signer
from tests.support.named_network import Member, named_relay, relay_on
from tests.support.relay import request
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture
async def acme(tmp_path):
    async with named_relay(tmp_path) as relay:
        yield relay


async def sign_name(relay, member, name):
    signed = SignedName.make(member.signer, member.id, name, time.time_ns() // 1000)
    return await relay.request("PUT", f"/twins/{member.id}/name", signed.to_json())


async def send(client, source, destination, uid):
    await client.send(request(source.id, destination.id, uid).SerializeToString())


async def snapshot(redis):
    """Return a function that makes Redis go back to its present data."""
    saved = {key: await redis.dump(key) for key in await redis.keys()}

    async def restore():
        pipe = redis.pipeline(transaction=True).flushdb()
        for key, value in saved.items():
            if value is not None:
                pipe.restore(key, 0, value)
        await pipe.execute()

    return restore


@pytest.mark.parametrize("is_removed", [True, False], ids=["removed", "suspended"])
async def test_an_excluded_site_is_shut_out_at_every_process(acme, tmp_path, is_removed):
    porto, lisbon, faro = [await acme.join(name) for name in ("porto", "lisbon", "faro")]
    async with relay_on(acme.redis, acme.redis_url, tmp_path, "--domain", acme.name) as other:
        async with other.client(porto) as client:
            await send(client, porto, lisbon, "queued")
            await until(partial(acme.redis.xlen, f"stream:{lisbon.id}"))
            await acme.live.writer.add(
                Removal(porto.id, (porto.signer.account,)) if is_removed else Suspension(porto.id)
            )
            with pytest.raises(ConnectionClosed):
                await client.recv()
        with pytest.raises(InvalidStatus):
            await other.client(porto)
        status, body = await other.publish(porto, version=2)
        assert ("was removed from the network acme" if is_removed else "is suspended") in body["error"]
        assert status == (await other.request("GET", "/twins", key=porto.signer))[0] == (403 if is_removed else 401)
        [listed] = (await other.request("GET", "/excluded", key=faro.signer))[1]["excluded"]
        state = "deleted" if is_removed else "suspended"
        assert listed == {"id": porto.id, "account": porto.signer.account.hex(), "state": state}

        async with other.client(faro) as client:
            await send(client, faro, lisbon, "later")
            await send(client, faro, porto, "to porto")
            assert "not admitted" in parse_envelope(await client.recv()).error.message
        async with other.client(lisbon) as client:
            assert parse_envelope(await client.recv()).uid == "later"
        assert other.app.metrics.dropped["excluded"] + acme.app.metrics.dropped["excluded"] == 1

    await acme.live.writer.add(Suspension(porto.id, False))
    await acme.live.sync()
    assert (await acme.publish(porto, version=2))[0] == (403 if is_removed else 200)
    assert len((await acme.request("GET", "/excluded", key=faro.signer))[1]["excluded"]) == is_removed


@pytest.mark.release
async def test_a_signed_name_counts_only_while_the_directory_agrees(acme):
    porto, lisbon = await acme.join("porto"), await acme.join("lisbon")
    read = partial(acme.request, "GET", key=lisbon.signer)
    status, body = await sign_name(acme, porto, "faro")
    assert (status, "rmb-relay rename porto faro" in body["error"]) == (409, True)
    assert (await sign_name(acme, porto, "porto"))[0] == (await read("/names/porto"))[0] == 200

    await acme.command("rename", "porto", "oporto")
    assert (await read("/names/porto"))[0] == (await read(f"/twins/{porto.id}/name"))[0] == 404
    assert (await sign_name(acme, porto, "oporto"))[0] == 200

    await acme.live.writer.add(Site(lisbon.id, lisbon.signer.account, "oporto"))  # as by a second primary
    assert (await read("/names/oporto"))[0] == 404
    assert [(await sign_name(acme, one, "oporto"))[0] for one in (porto, lisbon)] == [409, 200]


async def test_a_removal_bars_all_keys_where_the_site_was_never_seen(acme):
    bystander, ticket = await acme.join("faro"), (await acme.invite()).ticket
    root, working = signer("root"), signer("working")
    await acme.live.writer.add(Removal(7, (root.account, working.account, bystander.signer.account)))
    await acme.live.writer.add(Site(7, root.account, "porto"))
    for key in (root, working):
        assert (await acme.claim(key, ticket))[1]["deleted"] is True
    assert (await acme.publish(Member(7, root)))[1]["deleted"] is True
    assert (await acme.publish(bystander, version=2))[0] == 200


async def test_a_site_that_a_restore_lost_returns_with_its_entry_and_no_ticket(acme):
    restore = await snapshot(acme.redis)
    porto = await acme.join("porto")
    entries = await acme.live.store.get([Site(porto.id, b"").place])
    await restore()
    assert (await acme.publish(porto, version=2))[0] == 403
    await acme.request("POST", "/network/entries", {"entries": [entry.to_json() for entry in entries]})
    assert (await acme.publish(Member(porto.id, signer("thief")), version=3))[0] == 403
    assert await acme.claim(porto.signer, None) == (200, {"id": porto.id})

    heir = signer("heir")
    before = Twin(porto.id, porto.signer.account, frozenset([acme.name]), None, 2)
    after = with_new_root(before, porto.signer, heir.account, None, int(time.time()))
    assert (await acme.request("PUT", f"/twins/{porto.id}", sign_twin(after, heir).to_json()))[0] == 201
    assert await acme.redis.hgetall(keys.REGISTRY_ACCOUNTS) == {heir.account.hex().encode(): b"%d" % porto.id}


@pytest.mark.release
async def test_a_process_repairs_a_redis_that_went_back(acme):
    porto, faro = await acme.join("porto"), await acme.join("faro")
    restore = await snapshot(acme.redis)
    await acme.command("remove", "porto")
    await until(lambda: porto.id in acme.live.directory.removed)
    await restore()
    await acme.live.writer.add(Suspension(faro.id))  # under a change number that the process has seen
    await until(lambda: faro.id in acme.live.directory.suspended)
    await acme.live.sync()
    assert (await acme.live.store.about_site(porto.id)).removed
    assert await acme.app.network.registry.get(porto.id) is None

    await acme.redis.flushdb()
    await acme.live.sync()
    assert await read_network(acme.redis) == acme.live.network
    assert (await acme.live.store.about_site(porto.id)).removed


async def test_a_process_writes_nothing_into_the_data_of_another_network(acme):
    async with acme.live._syncing:
        await acme.redis.flushdb()
        await keep_network(acme.redis, NetworkIdentity("globex", key_of(1)))
    with pytest.raises(RegistryUnavailable, match="another network"):
        await acme.live.sync()
    assert await acme.live.store.digests() == {}


@pytest.mark.release
async def test_a_site_that_joined_again_while_its_removal_was_lost_is_removed_again(acme):
    again = await acme.join("porto")
    await acme.live.writer.add(Removal(7, (again.signer.account,)))
    await until(lambda: again.id in acme.live.directory.removed)
    assert await acme.app.network.registry.get(again.id) is None
