"""The clients for an application's tests without a network."""

import asyncio
from datetime import UTC, datetime, timedelta

import pytest

from rmb_peer.sdk import Call, NoAnswer, RemoteError, Service
from rmb_peer.testing.fakes import FakeClient, FakeSyncClient


async def test_a_call_has_the_outcomes_of_a_real_one():
    service = Service("redis://localhost")
    service.add("who", lambda request: [request.source_name, request.json()])
    service.add("flaky", lambda _: 1 / 0, retry_on=ZeroDivisionError)
    service.add("slow", lambda _: asyncio.Event().wait())
    async with FakeClient(service, source_name="lisbon") as client:
        answers = await client.call_many([Call(["porto", 7], "who", 1)])
        assert [(one.name or one.twin, one.json()) for one in answers] == [("porto", ["lisbon", 1]), (7, ["lisbon", 1])]
        assert [one.code for one in await client.call_many(Call.each([7], ["flaky", "missing"]))] == [503, 404]
        with pytest.raises(NoAnswer):
            await client.call(7, "slow", timeout_s=0.01)


def test_send_runs_the_handler_and_raises_its_error():
    seen = []
    service = Service("redis://localhost")
    service.add("order", lambda request: seen.append((request.json(), request.key, request.one_way)))
    with FakeSyncClient(service) as client:
        assert client.send("porto", "order", 1, key="k").stage == "finished"
        with pytest.raises(RemoteError, match="not JSON"):
            client.send("porto", "order", b"{")
    assert seen == [(1, "k", True)]


def test_scheduled_messages_are_shown_and_run_in_the_order_of_their_times():
    seen = []
    service = Service("redis://localhost")
    service.add("remind", lambda request: seen.append(request.json()))
    times = {days: datetime.now(UTC) + timedelta(days=days) for days in (3, 1, 4, 2)}
    with FakeSyncClient(service, like_gateway=True) as client:
        for days, time in times.items():
            client.send("porto", "remind", days, key=str(days), not_before=time, replace=True)
        assert client.cancel(key="4", sites=["porto"])[0].outcome == "removed"
        assert [one.not_before for one in client.scheduled] == [times[1], times[2], times[3]]
        client.run_scheduled(times[2])
        assert seen == [1, 2]
        client.run_scheduled()
        assert (seen, client.scheduled) == ([1, 2, 3], [])


def test_by_default_every_message_runs_at_once():
    seen = []
    service = Service("redis://localhost")
    service.add("remind", lambda request: seen.append(request.json()))
    with FakeSyncClient(service) as client:
        for days in (1, 14):
            client.send("porto", "remind", days, key="k", not_before=datetime.now(UTC) + timedelta(days=days))
        with pytest.raises(ValueError, match="like_gateway"):
            client.cancel(key="k", sites=["porto"])
        with pytest.raises(ValueError, match="like_gateway"):
            client.send("porto", "remind", 2, key="k", supersede=True)
    assert seen == [1, 14]


def test_where_shows_the_latest_version_at_each_site():
    service = Service("redis://localhost")
    service.add("remind", lambda _: None)
    later = datetime.now(UTC) + timedelta(days=1)
    with FakeSyncClient(service, like_gateway=True) as client:
        for site in ("porto", 7):
            client.send(site, "remind", 1, key="k", not_before=later)
        latest = client.send("porto", "remind", 2, key="k", replace=True).uid
        assert [(row.site, row.state) for row in client.where("k")] == [("porto", "handled"), ("7", "scheduled")]
        assert [row.uid for row in client.where("k", sites=["porto"])] == [latest]
        assert [row.site for row in client.where(sites=[7])] == ["7"]
        assert [row.site for row in client.where(states=["cancelled"])] == ["porto"]
    with FakeSyncClient(service) as client, pytest.raises(ValueError, match="like_gateway"):
        list(client.where())
