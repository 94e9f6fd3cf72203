"""A publisher that is switched off wakes nobody at its subscriber, and hides no error there."""

import asyncio

import pytest

from rmb_peer.bridges.absence import Absence, error_text, summary_of
from rmb_peer.bridges.configuration.settings import BridgeSettings, SubscriptionSettings
from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.health import health
from rmb_peer.bridges.messages import subscriber
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.protocol.errors import NoAnswer
from tests.bridges.test_app import relay  # noqa: F401
from tests.support.bridge_programs import running
from tests.support.nats import connected, make_stream, nats_server
from tests.support.waiting import until


def test_another_error_outranks_an_absence():
    absent = error_text(NoAnswer(7, 20))
    assert isinstance(summary_of(absent, [absent, ""]), Absence)
    assert not isinstance(summary_of(absent, [absent, "messages were lost"]), Absence)
    assert not isinstance(summary_of("", [""]), Absence)


def test_an_expired_request_points_to_the_relay_of_the_publisher():
    assert "its relay" in error_text(ErrorAnswer(0, "message has expired", from_relay=True))


@pytest.mark.release
async def test_a_stopped_publisher_is_a_warning_until_it_is_back(tmp_path, relay, monkeypatch):  # noqa: F811
    def state():
        code, document = health(office.status())
        return code, [(one["code"], one["severity"]) for one in document["problems"]]

    for name in ("WAIT_S", "RESPONSE_TIMEOUT_S", "SILENCE_S", "RETRY_S_MAX"):
        monkeypatch.setattr(subscriber, name, 1.0)
    async with nats_server(tmp_path / "n") as server, connected(NatsLogin((server.url,))) as connection:
        await make_stream(connection, "A", "a.>")
        common = {"nats": NatsLogin((server.url,)), "relays": (relay.url,), "register": True}
        offers = BridgeSettings(data=tmp_path / "1", publish=(Publication("a.>", "A", None),), **common)
        async with running(BridgeSettings(data=tmp_path / "2", **common), 2) as office:
            async with running(offers, 1) as shop:
                await until(lambda: shop.twin and office.twin)
                office.reload(BridgeSettings(subscribe=(SubscriptionSettings("a.>", "A", shop.author),), **common))
                await until(lambda: office.status()["subscribed"] and state() == (200, []))
            await until(state, equals=(500, [("publisher_absent", "warning")]))
            async with running(offers, 1):
                await until(state, equals=(200, []))


@pytest.mark.slow
@pytest.mark.parametrize(("share", "code"), [(0.9, "publisher_absent"), (0, "subscription_failing")])
async def test_only_an_early_expiry_is_an_error(tmp_path, relay, monkeypatch, share, code):  # noqa: F811
    """Timestamps are whole seconds, so a relay can report an expiry before the timeout of the request ends."""

    async def expire(*_, timeout_s, **__):
        await asyncio.sleep(share * timeout_s)
        raise ErrorAnswer(0, "message has expired", from_relay=True)

    def codes():
        return [one["code"] for one in health(office.status())[1]["problems"] if "expired" in one["cause"]]

    monkeypatch.setattr(subscriber, "RESPONSE_TIMEOUT_S", 1.0)
    monkeypatch.setattr(Endpoint, "ask", expire)
    async with nats_server(tmp_path / "n") as server, connected(NatsLogin((server.url,))) as connection:
        await make_stream(connection, "A", "a.>")
        common = {"nats": NatsLogin((server.url,)), "relays": (relay.url,), "register": True}
        async with (
            running(BridgeSettings(data=tmp_path / "1", **common), 1) as shop,
            running(BridgeSettings(data=tmp_path / "2", **common), 2) as office,
        ):
            await until(lambda: shop.twin and office.twin)
            office.reload(BridgeSettings(subscribe=(SubscriptionSettings("a.>", "A", shop.author),), **common))
            assert await until(codes) == [code]
