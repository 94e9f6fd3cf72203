"""A subscription finds its publisher by the author key that `bridge status` shows, whatever the twin's key type."""

import json
from dataclasses import replace

import pytest
from nacl.signing import SigningKey

from rmb_peer.bridges.configuration.settings import BridgeSettings, SubscriptionSettings
from rmb_peer.bridges.configuration.subscription import CopyOptions, Publication
from rmb_peer.bridges.identity import author_search, authors
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.state.positions import FilePositions
from rmb_peer.protocol.errors import NoAnswer
from tests.bridges.test_app import relay as relay
from tests.support.bridge_programs import running, working_key
from tests.support.nats import connected, make_stream, nats_server
from tests.support.programs import new_secret
from tests.support.waiting import until

KEY = SigningKey(bytes(32))


async def test_only_a_proof_for_the_responding_twin_counts():
    """Twin 1 is offline, 2 only names the key, 3 passes on the proof of 40, and 4 responds with noise."""
    genuine = author_search.announcement(KEY, 40, author_search.PROVE)
    responses = {2: author_search.announcement(KEY, 2, b""), 3: genuine, 4: b"x" * 500, 40: genuine}

    async def request_proof(twin):
        if twin not in responses:
            raise NoAnswer(twin, 5)
        return responses[twin]

    assert await author_search.search(bytes(KEY.verify_key), range(1, 50), request_proof) == 40
    assert await author_search.search(bytes(KEY.verify_key), range(1, 40), request_proof) is None


async def test_a_configured_key_is_used_until_its_offline_twin_contradicts_it(tmp_path, monkeypatch):
    monkeypatch.setattr(authors, "RETRY_S_MAX", 0)
    used = []

    class Carrier:
        async def ask_signed(self, twin, command, timeout_s):
            if not used:
                raise NoAnswer(twin, 5)
            return b"o" * 32, b"s" * 32

    async def work(key, peers):
        used.append(key)

    def waits(why):
        assert "replaced" in why

    await authors.Authors(Carrier(), FilePositions(tmp_path / "p")).follow(b"k" * 32, 7, waits, work)
    assert used == [b"k" * 32]


@pytest.mark.slow
async def test_the_author_key_of_an_sr25519_twin(tmp_path, relay):
    async with nats_server(tmp_path / "n") as server, connected(NatsLogin((server.url,))) as connection:
        await make_stream(connection, "A", "a.>")
        common = BridgeSettings(nats=NatsLogin((server.url,)), relays=(relay.url,), register=True)
        offers = replace(common, data=tmp_path / "1", publish=(Publication("a.>", "A", None),))
        async with running(offers, new_secret()) as publisher:
            await until(lambda: publisher.status()["relay"])
            twin, other = publisher.twin.id, bytes(KEY.verify_key)
            wanted = (SubscriptionSettings("a.x", "A", publisher.author), SubscriptionSettings("a.y", "A", other, twin))
            async with running(replace(common, data=tmp_path / "2", subscribe=wanted), 2) as subscriber:

                def errors():
                    return {one["subject"]: one["last_error"] for one in subscriber.status()["subscribed"]}

                await until(lambda: errors().get("a.x") == "" and "not the configured one" in errors()["a.y"])
    assert json.loads((tmp_path / "2" / "bridge.json").read_text())[f"twin {publisher.author.hex()}"] == str(twin)


@pytest.mark.release
async def test_a_subscriber_continues_when_the_publisher_has_another_valid_key(tmp_path, relay, monkeypatch):
    monkeypatch.setattr(authors, "CHECK_EVERY_S", 0.05)
    key = await working_key(relay, tmp_path)
    async with nats_server(tmp_path / "n") as server, connected(NatsLogin((server.url,))) as connection:
        await make_stream(connection, "A", "a.>")
        await make_stream(connection, "B", "b.>")
        common = BridgeSettings(nats=NatsLogin((server.url,)), relays=(relay.url,))
        offers = replace(common, data=tmp_path / "1", publish=(Publication("a.>", "A", None),))
        wanted = SubscriptionSettings("a.>", "B", twin=key.twin, options=CopyOptions(target_subject="b.>"))
        wants = replace(common, data=tmp_path / "2", subscribe=(wanted,), register=True)
        for count, secret in enumerate((key.root, key.secret), 1):
            await connection.request("a.x", b"")
            async with running(offers, secret) as publisher:
                await until(lambda: publisher.status()["relay"] and publisher.status()["published"])
                async with running(wants, 2) as reader:
                    await until(
                        lambda: [one["positions"] for one in reader.status()["subscribed"]], equals=[{"A": count}]
                    )
            assert (await connection.api("STREAM.INFO.B"))["state"]["messages"] == count
