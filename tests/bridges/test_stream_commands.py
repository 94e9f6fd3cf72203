"""The optional settings of stream entries, and the operator commands of a running bridge."""

import pytest

from rmb_peer.bridges.configuration import toml_settings
from rmb_peer.bridges.configuration.fields import BadSetting
from rmb_peer.bridges.configuration.settings import BridgeSettings, SubscriptionSettings
from rmb_peer.bridges.configuration.subscription import CopyOptions
from rmb_peer.bridges.control import send_command
from rmb_peer.bridges.core.start import NEW, Start
from rmb_peer.bridges.core.subjects import mapped
from rmb_peer.bridges.messages.message_server import Publication
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.protocol.errors import BadRequest
from tests.support.bridge_programs import running, two_clusters
from tests.support.nats import make_stream
from tests.support.waiting import until


def options(**keys):
    entry = {"twin": 1, "subject": "plant.>", "stream": "S"} | keys
    return toml_settings.read({"bridge": {"subscribe": {"subjects": [entry]}}}).subscribe[0].options


def test_options_are_read():
    assert options() == CopyOptions()
    assert options(start=7).start == Start(sequence=7)
    assert options(start="1970-01-01T01:00:01+01:00").start == Start(time_ns=10**9)
    all_keys = options(start="new", target_subject="p.plant.>", oversized="skip", max_in_flight=1)
    assert all_keys == CopyOptions(NEW, "p.plant.>", True, 1)


@pytest.mark.parametrize(
    ("keys", "text"),
    [
        ({"start": 0}, "expected all, new"),
        ({"start": "2026-03-01T08:00:00"}, "expected all, new"),
        ({"target_subject": "p.*"}, "expected the wildcards"),
        ({"target_subject": "$JS.API.>"}, "system subject"),
    ],
)
def test_wrong_options_are_rejected(keys, text):
    with pytest.raises(BadSetting, match=text):
        options(**keys)


def test_a_durable_publication_needs_a_list_of_readers():
    entry = {"subject": "a", "stream": "S", "readers": "*", "durable": True}
    with pytest.raises(BadSetting, match="list of twins"):
        toml_settings.read({"bridge": {"publish": {"subjects": [entry]}}})


def test_wildcards_are_mapped_in_order():
    assert mapped("a.*.b.>", "x.y.*.>", "a.1.b.2.3") == "x.y.1.2.3"


@pytest.mark.slow
async def test_skip_rewind_and_a_durable_publication(tmp_path, monkeypatch):
    monkeypatch.setattr("rmb_peer.bridges.messages.subscriber.WAIT_S", 0.2)
    async with two_clusters(tmp_path) as (relay, a, b):

        def settings(side, **entries):
            login = NatsLogin((side.nats.url,))
            return BridgeSettings(nats=login, relays=(relay.url,), register=True, data=side.folder, **entries)

        await make_stream(a.connection, "JOBS", "jobs.>", retention="workqueue")
        await make_stream(b.connection, "JOBS", "jobs.>", max_msg_size=2000)
        for subject, size in (("jobs.a", 3000), ("jobs.a", 1), ("plant.a", 1)):
            await a.connection.request(subject, bytes(size))
        publish = (Publication("jobs.>", "JOBS", frozenset({2}), durable=True), Publication("plant.>", "PLANT", None))
        subscribe = (SubscriptionSettings("jobs.>", "JOBS", twin=1), SubscriptionSettings("plant.>", "PLANT", twin=1))
        async with running(settings(a, publish=publish), 1) as author:
            await until(lambda: author.twin)
            async with running(settings(b, subscribe=subscribe), 2) as subscriber:
                await b.until_stored("PLANT", 1)
                await until(lambda: any(one["blocked"] for one in subscriber.status()["subscribed"]))
                assert (await send_command(b.folder, {"command": "skip"}))["sequence"] == 1
                await b.until_stored("JOBS", 1)

                async def is_drained():
                    return not (await a.connection.api("STREAM.INFO.JOBS"))["state"]["messages"]

                await until(is_drained)
                with pytest.raises(BadRequest, match="select one stream"):
                    await send_command(b.folder, {"command": "rewind", "to": "all"})
                await send_command(b.folder, {"command": "rewind", "to": "all", "subject": "plant.>", "source": "1"})
                await b.until_stored("PLANT", 2)
