"""The optional settings of stream entries, and the operator commands of a running bridge."""

import asyncio

import pytest

from rmb_peer.bridges.configuration import toml_settings
from rmb_peer.bridges.configuration.fields import BadSetting
from rmb_peer.bridges.configuration.settings import BridgeSettings, SubscriptionSettings
from rmb_peer.bridges.configuration.subscription import CopyOptions, Publication
from rmb_peer.bridges.control import send_command
from rmb_peer.bridges.core.start import NEW, Start
from rmb_peer.bridges.core.subjects import mapped
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.problems import state_problems
from rmb_peer.commands.bridge import build_parser, control
from rmb_peer.protocol.errors import BadRequest
from tests.support.bridge_programs import running, two_clusters
from tests.support.nats import make_stream
from tests.support.offers import offered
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


@pytest.mark.release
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


@pytest.mark.parametrize("words", ["confirm", "confirm --bucket a", "confirm --bucket a --source 1"])
def test_confirm_deletes_no_keys_unless_it_selects_a_stream(words):
    assert not control.is_for_stream(build_parser().parse_args([*words.split(), "--config", __file__]))


@pytest.mark.slow
async def test_the_command_that_a_warning_offers_deletes_the_kept_keys(tmp_path, capsys):
    async with two_clusters(tmp_path) as (relay, a, b):
        common = {"relays": (relay.url,), "register": True}
        publish = (Publication("$KV.b.>", "KV_b", None),)
        subscribe = (SubscriptionSettings("$KV.b.>", "KV_b", twin=1),)
        offers = BridgeSettings(nats=NatsLogin((a.nats.url,)), data=a.folder, publish=publish, **common)
        wants = BridgeSettings(nats=NatsLogin((b.nats.url,)), data=b.folder, subscribe=subscribe, **common)
        for side in (a, b):
            await make_stream(side.connection, "KV_b", "$KV.b.>", max_msgs_per_subject=1)
        await a.connection.request("$KV.b.gone", b"1")
        async with running(offers, 1) as author:
            await until(lambda: author.twin)
            async with running(wants, 2):
                await b.until_stored("KV_b", 1)
            await a.connection.api("STREAM.PURGE.KV_b")
            async with running(wants, 2) as shop:

                def remedies():
                    return [one.remedy for one in state_problems(shop.status()) if one.code == "keys_unequal"]

                await until(remedies)
                assert remedies()[0].startswith("to keep a value")
                words = offered(remedies()[0], "rmb-peer bridge confirm")
                arguments = build_parser().parse_args([*words[2:], "--config", __file__])
                assert control.is_for_stream(arguments)
                await asyncio.to_thread(control.send, b.folder, arguments)
                assert "deleted or repaired 1 keys; 0 are still kept" in capsys.readouterr().out
                assert [one.payload for one in await b.stored("KV_b")] == [b""]
                assert not remedies()
