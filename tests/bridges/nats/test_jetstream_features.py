"""Stream settings, paging and errors of a real JetStream."""

import logging

import pytest

from rmb_peer.bridges.nats import target
from rmb_peer.bridges.nats.connection import JetStreamRefused
from rmb_peer.bridges.nats.peeker import PeekingCursor
from rmb_peer.bridges.nats.stream import streams_with
from rmb_peer.bridges.nats.target import NotStored, Target
from tests.bridges.nats import test_target
from tests.bridges.nats.test_target import signed, store, stored
from tests.support.nats import make_stream

nats = test_target.nats


async def needs_minor_version(nats, minor: int) -> None:
    if (await nats.client()).connected_server_version.minor < minor:
        pytest.skip(f"needs NATS 2.{minor}")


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


@pytest.mark.parametrize(
    ("header", "value", "setting"), [("Nats-Rollup", b"sub", "allow_rollup_hdrs"), ("Nats-TTL", b"1s", "allow_msg_ttl")]
)
async def test_a_header_that_would_delete_has_no_effect_and_is_logged_once(nats, monkeypatch, header, value, setting):
    await needs_minor_version(nats, 11)
    logged = []
    monkeypatch.setattr(target, "event", lambda _log, level, _text, **fields: logged.append((level, fields)))
    await make_stream(nats, "PLANT", "plant.>", **{setting: True})
    await store(Target(nats), [signed(number, headers=((header.encode(), value),)) for number in (1, 2)])
    assert logged == [(logging.WARNING, {"stream": "PLANT", "header": header})]
    assert [header.encode() in dict(one.headers) for one in await stored(nats)] == [False, False]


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
    peeker = PeekingCursor(nats, "JOBS", tuple(late), 0, keepers=tuple)
    await peeker.open()
    assert [one.subject for _ in range(2) for one in await peeker.read(1024, 0)] == ["jobs.a", "jobs.b"]
