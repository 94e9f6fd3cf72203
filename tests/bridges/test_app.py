"""What an operator changes and sees of a running bridge."""

import asyncio
from dataclasses import replace

import pytest

from rmb_peer.bridges.configuration import toml_settings
from rmb_peer.bridges.configuration.fields import BadSetting
from rmb_peer.bridges.configuration.settings import BridgeSettings, SubscriptionSettings
from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.core.requests import MESSAGES
from rmb_peer.bridges.health import health, metrics
from rmb_peer.bridges.messages import subscriber
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.commands.bridge import status as bridge_status
from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.sdk import DirectClient
from tests.support.bridge_programs import running
from tests.support.bridges import Side, sides
from tests.support.nats import connected, make_stream, nats_server
from tests.support.ports import CLOSED
from tests.support.programs import new_secret
from tests.support.relay_process import RelayProcess
from tests.support.waiting import PATIENCE_S, until


@pytest.fixture
async def relay(tmp_path):
    process = await RelayProcess.start(tmp_path / "relay")
    yield process
    await process.end()


@pytest.mark.release
async def test_publications_and_subscriptions_come_and_go(tmp_path, relay, monkeypatch):
    """A reload takes them without a restart; author keys find their twin by themselves."""
    monkeypatch.setattr(subscriber, "RETRY_S_MAX", 0.5)
    async with nats_server(tmp_path / "n") as server, connected(NatsLogin((server.url,))) as connection:
        await make_stream(connection, "A", "a.>")
        await make_stream(connection, "B", "b.>", "a2.>")
        side = Side(2, server, connection, tmp_path)
        nats = NatsLogin((server.url,))
        common = {"nats": nats, "relays": (relay.url,), "register": True}
        offers = BridgeSettings(data=tmp_path / "1", http="127.0.0.1:0", **common)
        async with running(offers, 1) as author:
            await until(lambda: author.twin is not None)
            wants = BridgeSettings(
                data=tmp_path / "2", subscribe=(SubscriptionSettings("b.*", "B", author.author),), **common
            )
            async with running(wants, 2) as reader:
                entry = lambda: reader.status()["subscribed"][0]  # noqa: E731 - read anew each time
                await until(lambda: reader.status()["subscribed"] and "matching b.*" in entry()["last_error"])
                code, document = health(reader.status())
                assert (code, document["streams"]["subscribed"][0]["status"]) == (500, "Inactive")
                code, document = health(reader.status(), liveness=True)
                assert (code, document["status"], document["healthy"]) == (200, "Running", False)
                author.reload(BridgeSettings(publish=(Publication("b.>", "B", None),), **common))
                await until(lambda: entry()["last_error"] == "")
                assert health(reader.status())[1]["msg"] is None
                assert b'message_receive_total{source="network",msg_type="nats_message",subject="b.*"} 0' in metrics(
                    reader.status()
                )
                reader.reload(wants.__class__(**common))
                await until(lambda: not reader.status()["subscribed"])
                with pytest.raises(BadSetting, match="own key"):
                    reader.reload(BridgeSettings(subscribe=(SubscriptionSettings("x", "B", reader.author),), **common))
        await side.say("b.x")


@pytest.mark.slow
async def test_a_reload_moves_a_subscriber_to_another_nats_server(tmp_path, relay, monkeypatch, caplog):
    monkeypatch.setattr(subscriber, "RETRY_S_MAX", 0.5)
    async with sides(tmp_path, 3) as (source, old, new):
        for side in (source, old, new):
            await make_stream(side.connection, "A", "a")
        common = BridgeSettings(nats=NatsLogin((source.nats.url,)), relays=(relay.url,), register=True)
        async with running(replace(common, data=tmp_path / "p", publish=(Publication("a", "A", None),)), 1) as author:
            await until(lambda: author.twin is not None)
            wants = replace(common, data=tmp_path / "s", subscribe=(SubscriptionSettings("a", "A", author.author),))
            async with running(replace(wants, nats=NatsLogin((old.nats.url,))), 2) as reader:
                await source.say("a", b"1")
                await old.until_stored("A", 1)
                reader.reload(replace(reader.settings, nats=NatsLogin((new.nats.url,))))
                await source.say("a", b"2")
                await new.until_stored("A", 2)
        assert [record.payload for record in await new.records("A")] == [b"1", b"2"]
    assert "restart for" not in caplog.text


def test_a_reload_keeps_the_nats_server_that_holds_the_lease():
    before = BridgeSettings(standby=True, nats=NatsLogin(("old:1",)))
    after = replace(before, nats=NatsLogin(("new:1",), token="for the new one"))
    assert before.with_entries_of(after).nats == before.nats
    assert before.without_entries() != after.without_entries()


@pytest.mark.release
async def test_skipped_messages_are_shown(tmp_path, relay, capsys):
    """A message on a subject that no subscriber may publish is named in the status, `/health` and `/metrics`."""
    async with nats_server(tmp_path / "n") as server, connected(NatsLogin((server.url,))) as connection:
        await make_stream(connection, "A", "_own.>")
        await connection.request("_own.a", b"")
        common = {"nats": NatsLogin((server.url,)), "relays": (relay.url,), "register": True}
        offers = BridgeSettings(data=tmp_path / "1", publish=(Publication("_own.>", "A", None),), **common)
        async with running(offers, 1) as author:
            await until(lambda: author.status()["relay"])
            wants = BridgeSettings(
                data=tmp_path / "2", subscribe=(SubscriptionSettings(">", "A", author.author),), **common
            )
            async with running(wants, 2) as reader:
                await until(lambda: any(one["skipped"]["total"] for one in reader.status()["subscribed"]))
                status = reader.status()
    bridge_status._print(status, {})
    assert "A:1  a wildcard does not match the first token of _own.a" in capsys.readouterr().out
    assert health(status)[1]["streams"]["subscribed"][0]["skipped_messages"] == 1
    assert b'message_failure_total{subject=">",reason="skipped"} 1' in metrics(status)


@pytest.mark.slow
async def test_health_tells_when_nats_is_away(tmp_path, relay):
    """rhio says Running all the same; here a probe may believe it."""
    settings = BridgeSettings(
        nats=NatsLogin((f"127.0.0.1:{CLOSED}",)), relays=(relay.url,), register=True, data=tmp_path, http="127.0.0.1:0",
        publish=(Publication("a", "A"),),
    )  # fmt: skip
    async with running(settings, 1) as bridge:
        await until(lambda: f"127.0.0.1:{CLOSED}" in bridge.status()["nats"])
        code, document = health(bridge.status())
        assert (code, document["status"]) == (500, "Error")
        assert document["streams"]["published"][0]["status"] == "Inactive"
        assert b"nats_connected 0" in metrics(bridge.status())


@pytest.mark.slow
async def test_a_bridge_keeps_to_the_formats_of_its_gateway(tmp_path, relay):
    """`least-format` at the top of the file holds for it, too."""
    settings = toml_settings.read({"relay": relay.url, "data": str(tmp_path), "least-format": 2})
    async with running(replace(settings, register=True), 1) as bridge:
        await until(lambda: bridge.status()["relay"])

        async def ask(**formats):
            async with DirectClient(new_secret(), [relay.url], register=True, **formats) as client:
                return await client._endpoint.ask(bridge.twin.id, "bridge.author", session="bridge", timeout_s=60)

        with pytest.raises(ErrorAnswer, match="format"):
            await ask()
        assert (await ask(least_format=2)).payload == bridge.author


@pytest.mark.slow
async def test_a_bridge_warns_of_a_reader_that_has_no_twin(tmp_path, relay):
    def settings(*readers):
        entry = {"subject": "a", "stream": "A", "readers": list(readers)}
        table = {"nats": {"server": f"nats://127.0.0.1:{CLOSED}"}, "publish": {"subjects": [entry]}}
        return replace(toml_settings.read({"relay": relay.url, "data": str(tmp_path), "bridge": table}), register=True)

    def unknown():
        return [one["cause"].split()[2] for one in bridge.status()["problems"] if one["code"] == "name_unknown"]

    async with running(settings(4711), 1) as bridge:
        await until(unknown, equals=["4711"])
        bridge.reload(settings(bridge.twin.id))
        await until(unknown, equals=[])


def test_formats_that_cannot_be():
    for values in ({"least-format": 3}, {"least-format": 2, "most-format": 1}):
        with pytest.raises(BadSetting, match="least-format"):
            toml_settings.read(values)
    with pytest.raises(ValueError, match="least_format"):
        DirectClient(new_secret(), ["wss://relay.example.org"], least_format=3)


@pytest.mark.slow
async def test_a_stopping_publisher_responds_to_what_it_has_acknowledged(tmp_path, relay, monkeypatch):
    monkeypatch.setattr("rmb_peer.bridges.app.RESPONSES_S_MAX", PATIENCE_S)

    async def slow_answer(*_):
        author.stop()
        await asyncio.sleep(0.3)  # stands for reading a backlog
        return b"late"

    async with nats_server(tmp_path / "n") as server:
        common = BridgeSettings(nats=NatsLogin((server.url,)), relays=(relay.url,), register=True)
        offers = replace(common, data=tmp_path / "1", publish=(Publication("a", "A", None),))
        async with running(offers, 1) as author, running(replace(common, data=tmp_path / "2"), 2) as reader:
            await until(lambda: all(one._streams and one.status()["relay"] for one in (author, reader)))
            monkeypatch.setattr(author._streams, "answer", slow_answer)
            assert await reader._ask(author.twin.id, MESSAGES, b"", PATIENCE_S) == b"late"
