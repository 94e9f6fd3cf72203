"""What a dishonest relay of a network cannot do, and what becomes of the messages from and for an excluded site."""

import asyncio
import time

import aiohttp
import pytest
from aiohttp import web

from relay.directory.application import Application, NameTaken, listed_as
from relay.network.peer_state import PeerStates
from relay.network.peers import follower
from relay.network.peers.client import PeerClient, RelaySigner
from relay.store import keys
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.directory.facts import Membership, Relay, Removal, Suspension
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.envelope import parse_envelope
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.urls import parse_registry_url
from tests.relay.network.test_relays import host, next_error, pair, request, settle  # noqa: F401
from tests.support.directory import entry, key_of
from tests.support.ports import server_port
from tests.support.waiting import PATIENCE_S, until

slow = pytest.mark.slow


@pytest.mark.parametrize(
    ("listed", "wanted"), [("wss://a", "ws://a:443"), ("ws://a:443", "wss://a"), ("ws://a", "wss://a:80")]
)
def test_a_relay_cannot_put_its_pin_on_the_address_of_another(listed, wanted):
    directory = Directory([entry(Relay(key_of(1), listed, None, ("old",)))])
    with pytest.raises(NameTaken):
        listed_as(directory, Relay(key_of(2), wanted))
    assert listed_as(directory, Relay(key_of(2), "wss://b", None, ("a:443", "old:443", "c"))).aliases == ("c",)


@slow
async def test_a_relay_cannot_give_itself_the_key_or_use_a_proof_that_it_got(host):  # noqa: F811
    a = await (await host("a")).found()
    b = await (await host("b")).join(a, "--without-key")
    porto, own = await a.join("porto"), RelaySigner(b.app.identity)
    listed = a.live.directory.relays[own.account]
    present = a.live.directory.get(listed.place).signature.hex()
    body = Application.make(a.live.network.key, listed, present, own.sign).to_json() | {"has_key": True}
    assert (await a.request("PUT", f"/network/relays/{own.account.hex()}", body))[0] == 200
    body["relay_ticket"] = (await a.invite("--relay")).relay_ticket
    assert (await a.request("POST", "/network/relays", body))[1].keys() == {"entries"}

    for key in (porto.signer, RelaySigner(a.app.identity)):
        for made_for, status in ((a, 200), (b, 401)):
            proof = Credentials(key).headers(parse_registry_url(made_for.registry_url), int(time.time()))
            async with aiohttp.request("GET", f"{a.registry_url}/twins", headers=proof) as response:
                assert response.status == status


@slow
@pytest.mark.parametrize("path", ["/changes", "/network/entries"])
async def test_forged_pages_end_the_catching_up_and_do_not_flood_the_log(host, caplog, path):  # noqa: F811
    a, asked = await (await host("a")).found(), []
    forged = [entry(Membership(number + 1, "shops")).to_json() for number in range(follower.PAGE)]

    async def respond(sent):
        asked.append(is_endless := sent.path.endswith(path))
        page = {"feed": "f", "next": len(asked), "more": True, "twins": [], "digests": {"all": 1}}
        return web.json_response(page | {"entries": forged * is_endless})

    (app := web.Application()).router.add_get("/{path:.*}", respond)
    await (runner := web.AppRunner(app)).setup()
    await web.TCPSite(runner, "127.0.0.1", port := server_port()).start()
    peer = PeerClient(Relay(key_of(9), f"ws://127.0.0.1:{port}"), a.app.identity)
    try:
        async with asyncio.timeout(PATIENCE_S):
            await a.app.network.peers._follower(peer).catch_up()
    finally:
        await peer.close()
        await runner.cleanup()
    assert (sum(asked), caplog.text.count("is not copied")) == (1, 1)
    assert (await PeerStates(a.redis).read()).peers[key_of(9)].rejected == follower.PAGE


@pytest.mark.ci_rows("True")
@slow
@pytest.mark.parametrize("is_running", [True, False])
async def test_the_senders_of_what_waits_for_a_removed_site_are_told(pair, is_running):  # noqa: F811
    a, b = (one.relay for one in pair)
    porto, faro = await settle([a], "porto", 1), await settle([a, b], "faro", 2)
    async with a.client(porto) as session:
        await session.send(request(porto, faro).SerializeToString())
        await until(lambda: b.redis.xlen(keys.mailbox_key(Address(faro.id, None))))
        if not is_running:
            await pair[1].stop()
        await a.live.writer.add(Removal(faro.id, (faro.signer.account,)))
        b = b if is_running else await pair[1].start()
        await until(lambda: b.app.metrics.dropped["removed"])
        assert "its receiver was removed" in await next_error(session)


@slow
async def test_what_an_outbox_holds_from_and_for_an_excluded_site_is_not_delivered(pair):  # noqa: F811
    a, b = (one.relay for one in pair)
    porto, braga = await settle([a], "porto", 1), await settle([a], "braga", 2)
    faro, lagos = await settle([a, b], "faro", 3), await settle([a, b], "lagos", 4)
    await pair[1].stop()
    async with a.client(porto) as removed, a.client(braga) as session:
        await removed.send(request(porto, faro).SerializeToString())
        await until(lambda: a.redis.xlen(keys.outbox_key(b.name)))
        for sent in (request(braga, lagos), kept := request(braga, faro)):
            await session.send(sent.SerializeToString())
        await until(lambda: a.redis.xlen(keys.outbox_key(b.name)), equals=3)
        await a.live.writer.add(Removal(porto.id, (porto.signer.account,)), Suspension(lagos.id))
        b = await pair[1].start()
        assert "not admitted" in await next_error(session)
    async with b.client(faro) as session:
        assert parse_envelope(await session.recv()) == kept
