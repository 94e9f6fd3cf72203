"""Stream settings, paging and errors of a real JetStream."""

import asyncio
import logging

import pytest

from rmb_peer.bridges.core.records import from_stored
from rmb_peer.bridges.nats import target
from rmb_peer.bridges.nats.connection import JetStreamRefused
from rmb_peer.bridges.nats.peeker import Peeker
from rmb_peer.bridges.nats.stream import stream_facts, streams_with
from rmb_peer.bridges.nats.target import NotStored, Target
from tests.bridges.nats import test_target
from tests.bridges.nats.test_target import signed, store, stored
from tests.support.nats import make_stream

nats = test_target.nats


async def needs_minor_version(nats, minor: int) -> None:
    if (await nats.client()).connected_server_version.minor < minor:
        pytest.skip(f"needs NATS 2.{minor}")


@pytest.mark.slow
async def test_a_message_expires_if_the_target_allows_it(nats):
    await needs_minor_version(nats, 11)
    await make_stream(nats, "PLANT", "plant.>", allow_msg_ttl=True)
    records = [signed(1, headers=((b"Nats-TTL", b"1s"),)), signed(2, headers=((b"Nats-TTL", b"1h"),))]
    await store(Target(nats), records)
    async with asyncio.timeout(20):
        while (await stream_facts(nats, "PLANT")).first != 2:
            await asyncio.sleep(0.1)
    assert [from_stored(one.subject, one.headers, one.payload) for one in await stored(nats)] == records[1:]


async def test_a_counter_needs_an_ordinary_target(nats):
    await needs_minor_version(nats, 12)
    await make_stream(nats, "PLANT", "plant.>", allow_msg_counter=True)
    records = [signed(1, payload=b'{"val":"7"}', headers=((b"Nats-Incr", b"+2"),))]
    with pytest.raises(NotStored, match="without allow_msg_counter"):
        await store(Target(nats), records)
    await nats.api("STREAM.DELETE.PLANT")
    await make_stream(nats, "PLANT", "plant.>")
    await store(Target(nats), records)
    assert [one.payload for one in await stored(nats)] == [b'{"val":"7"}']


async def test_a_rollup_without_effect_is_logged_once(nats, monkeypatch):
    logged = []
    monkeypatch.setattr(target, "event", lambda _log, level, _text, **fields: logged.append((level, fields)))
    await make_stream(nats, "PLANT", "plant.>", allow_rollup_hdrs=True)
    await store(Target(nats), [signed(number, headers=((b"Nats-Rollup", b"sub"),)) for number in (1, 2)])
    assert logged == [(logging.WARNING, {"stream": "PLANT", "header": "Nats-Rollup"})]


async def test_a_target_that_never_acknowledges_is_named(nats, monkeypatch):
    monkeypatch.setattr(target, "ANSWER_S_MAX", 0.05)
    await make_stream(nats, "PLANT", "plant.>", no_ack=True)
    with pytest.raises(NotStored, match="no_ack"):
        await store(Target(nats), [signed(1)])


async def test_an_unavailable_target_is_not_reported_as_missing(nats, monkeypatch):
    async def without_leader(name, question=None):
        if name.startswith("STREAM.INFO"):
            raise JetStreamRefused(10008, "JetStream system temporarily unavailable")
        return await api(name, question)

    await make_stream(nats, "PLANT", "plant.>")
    api = nats.api
    monkeypatch.setattr(nats, "api", without_leader)
    with pytest.raises(JetStreamRefused, match="unavailable"):
        await store(Target(nats), [signed(1)])


@pytest.mark.slow
async def test_more_streams_than_one_page_of_names(nats):
    for number in range(1025):
        await make_stream(nats, f"S{number}", f"plant.{number}", storage="memory")
    assert len(await streams_with(nats, ["plant.>"])) == 1025


async def test_jobs_that_arrive_between_the_lookups_of_two_filters(nats, monkeypatch):
    async def publishing_first(name, question=None):
        while late and question and question.get("next_by_subj") == "jobs.b":
            await nats.request(late.pop(0), b"")
        return await api(name, question)

    await make_stream(nats, "JOBS", "jobs.>", retention="workqueue")
    await nats.request("jobs.other", b"")
    late = ["jobs.a", "jobs.b"]
    api = nats.api
    monkeypatch.setattr(nats, "api", publishing_first)
    peeker = Peeker(nats, "JOBS", tuple(late), 0)
    await peeker.open()
    assert [one.subject for _ in range(2) for one in await peeker.read(1024, 0)] == ["jobs.a", "jobs.b"]
