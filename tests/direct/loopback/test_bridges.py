"""Bridges that ask each other over direct links, with real NATS servers."""

from dataclasses import replace

import pytest
from nacl.signing import SigningKey

from rmb_peer.bridges.configuration.rules import Rules
from rmb_peer.bridges.configuration.settings import BridgeSettings, DirectLinks, SubscriptionSettings
from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.commands.shared.bridge_file import BridgeFile
from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.gateway.access_control.access import Access
from rmb_peer.protocol.identity import Identity
from tests.support.bridge_programs import SEEDS, program, running, says, two_clusters, working_key
from tests.support.named_network import named_relay
from tests.support.nats import nats_server
from tests.support.waiting import until


@pytest.fixture
async def clusters(tmp_path):
    """A relay, and two clusters with a stream each."""
    async with two_clusters(tmp_path) as made:
        yield made


async def test_a_configuration_of_rhio_needs_no_relay(clusters):
    """Two files as rhio takes them; the author is killed, and dialled again."""
    _, a, b = clusters
    author = SigningKey(bytes.fromhex(SEEDS[0])).verify_key.encode().hex()
    reader = SigningKey(bytes.fromhex(SEEDS[1])).verify_key.encode().hex()
    offered = f'readers: ["{reader}"]\npublish: {{nats_subjects: [{{subject: "plant.>", stream: PLANT}}]}}'
    wanted = f'subscribe: {{nats_subjects: [{{subject: "plant.*", stream: PLANT, public_key: "{author}"}}]}}'
    nodes = f'nodes: [{{public_key: "{author}", endpoints: ["localhost:9102"]}}]'
    for side, entries in ((a, offered), (b, f"{wanted}\n{nodes}")):
        endpoint = side.nats.url.removeprefix("nats://")
        (side.folder / "config.yaml").write_text(f"bind_port: 9102\nnats: {{endpoint: '{endpoint}'}}\n{entries}\n")
        (side.folder / "private.key").write_text(SEEDS[side.twin - 1])
    words = ("rmb_peer.commands.rhio", "-b", "0")
    async with program(*words, cwd=a.folder) as first:
        await says(first, "bridge runs")
        async with program(*words, cwd=b.folder) as second:
            assert any("using a free port" in line for line in await says(second, "bridge runs"))
            await a.say("plant.a", b"1")
            await b.until_stored("PLANT", 1)
            first.kill()
            await first.wait()
            await a.say("plant.a", b"2")
            async with program(*words, cwd=a.folder):
                await b.until_stored("PLANT", 2)
    assert [(one.author.hex(), one.payload) for one in await b.records("PLANT")] == [(author, b"1"), (author, b"2")]


async def test_twins_link_directly_and_need_the_relay_no_more(clusters, tmp_path):
    """The addresses travel through the relay; then it may go."""
    relay, a, b = clusters
    common = {"relays": (relay.url,), "register": True, "direct": DirectLinks("127.0.0.1:0")}
    offered = Publication("plant.>", "PLANT", None)
    offers = BridgeSettings(nats=NatsLogin((a.nats.url,)), data=tmp_path / "a", publish=(offered,), **common)
    async with running(offers, 1) as author:
        wanted = SubscriptionSettings("plant.>", "PLANT", author.author)
        wants = BridgeSettings(nats=NatsLogin((b.nats.url,)), data=tmp_path / "b", subscribe=(wanted,), **common)
        async with running(wants, 2) as reader:
            await a.say("plant.a", b"1")
            await b.until_stored("PLANT", 1)
            assert reader.status()["subscribed"][0]["direct_link"]["is_open"]
            await until(lambda: reader.status()["subscribed"][0]["direct_link"]["carrier"] == "direct link")
            await relay.end()
            await a.say("plant.a", b"2")
            await b.until_stored("PLANT", 2)


@pytest.mark.parametrize("revoked", ["author", "reader"])
async def test_revoking_a_key_closes_its_link(clusters, tmp_path, revoked):
    """The bridge with the revoked key does not cooperate: it keeps its end open and dials again."""
    relay, a, b = clusters
    key = await working_key(relay, tmp_path)
    common = {"relays": (relay.url,), "direct": DirectLinks("127.0.0.1:0")}
    offers = BridgeSettings(
        nats=NatsLogin((a.nats.url,)), data=tmp_path / "a", publish=(Publication("plant.>", "PLANT", None),),
        register=revoked != "author", **common,
    )  # fmt: skip
    async with running(offers, key.secret if revoked == "author" else 1) as author:
        await until(lambda: author.status()["relay"])
        wants = BridgeSettings(
            nats=NatsLogin((b.nats.url,)), data=tmp_path / "b", register=revoked != "reader",
            subscribe=(SubscriptionSettings("plant.>", "PLANT", twin=author.twin.id),), **common,
        )  # fmt: skip
        async with running(wants, key.secret if revoked == "reader" else 2) as reader:
            await a.say("plant.a", b"1")
            await b.until_stored("PLANT", 1)
            honest, thief = (reader, author) if revoked == "author" else (author, reader)
            links = honest._carrier.links
            await until(lambda: links.is_open(key.twin))
            address = honest._carrier._socket.address()
            await key.revoke()
            await until(lambda: not links.is_open(key.twin), 20)

            def is_rejected():
                thief._carrier.links.reach(honest.twin.id, address)
                return links.counts["strangers refused"]

            await until(is_rejected)
            assert not links.is_open(key.twin)


async def test_deny_applies_on_an_open_link(clusters, tmp_path):
    relay, a, _ = clusters
    common = {"relays": (relay.url,), "register": True, "direct": DirectLinks("127.0.0.1:0")}
    offered = Publication("plant.>", "PLANT", None)
    offers = BridgeSettings(nats=NatsLogin((a.nats.url,)), data=tmp_path / "a", publish=(offered,), **common)
    async with running(offers, 1) as author, running(BridgeSettings(data=tmp_path / "b", **common), 2) as reader:
        await until(lambda: author.status()["relay"] and reader.status()["relay"])
        links = reader._carrier.links
        await until(lambda: links.reach(author.twin.id) and links.is_open(author.twin.id))
        assert await links.ask(author.twin.id, "bridge.author") == author.author
        author.reload(replace(offers, rules=Rules(deny=Access.read((), [f"{reader.twin.id}:*"], ()))))
        with pytest.raises(ErrorAnswer, match="is not allowed to call"):
            await links.ask(author.twin.id, "bridge.author")


async def test_an_author_without_direct_links_is_asked_through_the_relay(clusters, tmp_path):
    relay, a, b = clusters
    common = {"relays": (relay.url,), "register": True}
    offered = Publication("plant.>", "PLANT", None)
    offers = BridgeSettings(nats=NatsLogin((a.nats.url,)), data=tmp_path / "a", publish=(offered,), **common)
    async with running(offers, 1) as author:
        wants = BridgeSettings(
            nats=NatsLogin((b.nats.url,)), data=tmp_path / "b", direct=DirectLinks("127.0.0.1:0"),
            subscribe=(SubscriptionSettings("plant.>", "PLANT", author.author),), **common,
        )  # fmt: skip
        async with running(wants, 2) as reader:
            await a.say("plant.a", b"1")
            await b.until_stored("PLANT", 1)
            link = reader.status()["subscribed"][0]["direct_link"]
            assert not link["is_open"]
            assert "cannot get the direct address" in link["last_error"]


@pytest.mark.slow
async def test_leaving_a_group_closes_the_link(tmp_path):
    def settings(name, more=""):
        (file := tmp_path / f"{name}.toml").write_text(
            f"relay = '{relay.url}'\nregistry = 'network:{relay.live.network.key.hex()}'\n{more}"
        )
        return replace(BridgeFile(file, {"data": str(tmp_path / name)}).named.read(), direct=DirectLinks("127.0.0.1:0"))

    async with named_relay(tmp_path / "relay") as relay, nats_server(tmp_path / "nats") as nats:
        for seed, name in enumerate(("hub", "porto"), 1):
            await relay.join(name, "readers", key=Identity.from_mini(bytes([seed]) * 32, "ed25519", bytes).signer)
        server = f"[bridge.nats]\nserver = '{nats.url}'\n"
        offer = "[[bridge.publish.subjects]]\nsubject = 'plant.>'\nstream = 'PLANT'\nreaders = "
        async with (
            running(settings("hub", f"{server}{offer}'@readers'"), 1) as author,
            running(settings("porto", f"{server}{offer}'@readers'"), 2) as reader,
        ):
            await until(lambda: author.status()["relay"] and reader.status()["relay"])
            links = author._carrier.links
            await until(lambda: reader._carrier.links.reach(author.twin.id) and links.is_open(reader.twin.id))
            assert (await relay.command("group", "remove", "readers", "porto"))[0] == 0
            await until(lambda: not links.is_open(reader.twin.id))
