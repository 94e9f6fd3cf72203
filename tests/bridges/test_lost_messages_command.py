"""`bridge skip --lost` and `bridge rewind --lost`, after a shared target has lost messages."""

import pytest

from rmb_peer.bridges.configuration.settings import BridgeSettings, SubscriptionSettings
from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.control import SOCKET, send_command
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.problems import listed_problems
from rmb_peer.protocol.errors import BadRequest
from tests.support.bridge_programs import running, two_clusters
from tests.support.nats import make_stream
from tests.support.waiting import until


@pytest.mark.ci_rows("command0-0")
@pytest.mark.slow
@pytest.mark.parametrize(("command", "stored"), [({"command": "skip"}, 0), ({"command": "rewind", "to": "all"}, 2)])
async def test_one_command_resolves_all_that_a_recreated_queue_has_lost(tmp_path, monkeypatch, command, stored):
    monkeypatch.setattr("rmb_peer.bridges.messages.subscriber.WAIT_S", 0.2)
    async with two_clusters(tmp_path) as (relay, a, b):

        def settings(side, **entries):
            login = NatsLogin((side.nats.url,))
            return BridgeSettings(nats=login, relays=(relay.url,), register=True, data=side.folder, **entries)

        await make_stream(b.connection, "JOBS", "jobs.>", retention="workqueue")
        streams = {"jobs.north.>": "NORTH", "jobs.south.>": "SOUTH", "plant.>": "PLANT"}
        for subject in ("jobs.north.>", "jobs.south.>"):
            await make_stream(a.connection, streams[subject], subject)
        for subject in streams:
            await a.connection.request(subject.replace(">", "a"), b"1")
        publish = tuple(Publication(subject, stream, None) for subject, stream in streams.items())
        subscribe = tuple(SubscriptionSettings(subject, stream, twin=1) for subject, stream in streams.items())
        async with running(settings(a, publish=publish), 1) as author:
            await until(lambda: author.twin)
            async with running(settings(b, subscribe=subscribe), 2):
                await b.until_stored("JOBS", 2)
                await b.until_stored("PLANT", 1)
            await b.connection.api("STREAM.DELETE.JOBS")
            await make_stream(b.connection, "JOBS", "jobs.>", retention="workqueue")
            async with running(settings(b, subscribe=subscribe), 2) as subscriber:

                def losses():
                    return [one for one in listed_problems(subscriber.status()) if "lacks earlier" in one.cause]

                await until(lambda: len(losses()) == 2 and (b.folder / SOCKET).exists())
                assert sorted(one.remedy for one in losses()) == [
                    f"check the subscription jobs.{shop}.> of twin 1" for shop in ("north", "south")
                ]
                assert all("bridge skip --lost" in one.cause for one in losses())
                response = await send_command(b.folder, command | {"lost": True})
                assert sorted(one["stream"] for one in response["results"]) == ["NORTH", "SOUTH"]
                assert not losses()
                await a.connection.request("jobs.north.b", b"2")
                await b.until_stored("JOBS", stored + 1)
                assert (await b.connection.api("STREAM.INFO.PLANT"))["state"]["messages"] == 1
                with pytest.raises(BadRequest, match="no target has lost"):
                    await send_command(b.folder, command | {"lost": True})
