"""A durable consumer on a real server holds messages until every reader has confirmed them."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from rmb_peer.bridges.core.confirmations import EXPIRE_S, Confirmation, Confirmations
from rmb_peer.bridges.nats.durable import Durable
from rmb_peer.bridges.nats.durable_names import DurableNames
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.bridges.nats.test_cursor import read_all
from tests.bridges.nats.test_limits import opened
from tests.support.nats import connected, make_stream, nats_server
from tests.support.waiting import PATIENCE_S, until

ALL = ("s.>",)


@pytest.fixture
async def connection(tmp_path):
    async with nats_server(tmp_path) as server, connected(NatsLogin((server.url,))) as made:
        yield made


class Saved(dict):
    async def load(self, name):
        return self.get(name)

    async def save(self, name, text):
        self[name] = text

    async def load_all(self):
        return dict(self)


@asynccontextmanager
async def running(connection, readers=(7,), names=None, **options):
    durable = Durable(connection, bytes(32), "S", "s.>", readers, names=names, **options)
    task, before = asyncio.create_task(durable.run()), durable.last_error
    try:
        await until(lambda: durable.last_error != before)
        yield durable
    finally:
        await end_tasks([task])


async def until_left(connection, count):
    async with asyncio.timeout(PATIENCE_S):
        while (left := (await connection.api("STREAM.INFO.S"))["state"]["messages"]) > count:
            await asyncio.sleep(0.01)  # polls a real server
    assert left == count


@pytest.mark.ci_rows("workqueue")
@pytest.mark.slow
@pytest.mark.parametrize("retention", ["workqueue", "interest"])
async def test_messages_stay_until_the_slowest_reader_has_confirmed_them(connection, retention):
    await make_stream(connection, "S", "s.>", retention=retention, consumer_limits={"max_ack_pending": 2})
    async with running(connection, (7, 8)) as durable:
        for _ in range(5):
            await connection.request("s.a", bytes(500_000))
        cursor = await opened(connection, "S", ALL)
        assert len(await read_all(cursor)) == 5
        for twin, sequence in ((7, 5), (9, 5), (8, 3)):
            durable.confirm(twin, ALL, sequence, cursor)
        await until_left(connection, 2)
        await until(lambda: durable.waiting == 2)
        assert durable.absent_readers == []
        durable.confirm(8, ALL, 5, cursor)
        await until_left(connection, 0)
        assert durable.last_error == ""


@pytest.mark.slow
async def test_messages_stay_for_a_reader_whose_name_has_no_twin_yet(connection):
    await make_stream(connection, "S", "s.>", retention="interest")
    async with running(connection, awaits_reader=True) as durable:
        await connection.request("s.a", b"")
        cursor = await opened(connection, "S", ALL)
        assert len(await read_all(cursor)) == 1
        await until(lambda: durable.waiting == 1)
        durable.confirm(7, ALL, 1, cursor)
        await until(lambda: not durable._has_changed)
        assert (durable.waiting, durable.absent_readers) == (1, [])


@pytest.mark.slow
async def test_jobs_are_redelivered_rarely_while_their_reader_is_offline(connection, monkeypatch):
    """Each redelivery is a write to the server's disk."""
    monkeypatch.setattr("rmb_peer.bridges.nats.durable.ACK_WAIT_S", 1)
    await make_stream(connection, "S", "s.>", retention="workqueue")
    async with running(connection) as durable:

        async def ack_wait_s():
            return (await connection.api(f"CONSUMER.INFO.S.{durable.name}"))["config"]["ack_wait"] / 10**9

        for _ in range(2):
            await connection.request("s.a", b"")
        await until(ack_wait_s, equals=360)
        cursor = await opened(connection, "S", ALL)
        await read_all(cursor)
        # As after a long wait: the jobs' last redelivery is further back than the usual interval allows.
        durable._forgot_s = asyncio.get_running_loop().time() - 5
        durable._not_redelivered = {1, 2}
        durable.confirm(7, ALL, 0, cursor)
        await until(ack_wait_s, equals=1)
        await until(lambda: 2 not in durable._not_redelivered)
        assert durable.has_kept(ALL, 0, 1), "no job counts as lost"
        durable.confirm(7, ALL, 2, cursor)
        await until_left(connection, 0)


@pytest.mark.slow
async def test_a_restarted_bridge_learns_of_the_waiting_jobs_before_it_slows_down(connection, monkeypatch):
    monkeypatch.setattr("rmb_peer.bridges.nats.durable.ACK_WAIT_S", 1)
    await make_stream(connection, "S", "s.>", retention="workqueue")
    await connection.request("s.a", b"")
    for _ in range(2):
        async with running(connection) as durable:
            await until(lambda: not durable.has_kept(ALL, 0, 2))


@pytest.mark.slow
async def test_what_an_interest_stream_discarded_without_the_consumer_counts_as_lost(connection):
    await make_stream(connection, "S", "s.>", retention="interest")
    await connection.request("s.a", b"")
    async with running(connection) as durable:
        assert durable.has_kept(ALL, 0, 2), "a message from before the publication is no loss"
    await connection.api(f"CONSUMER.DELETE.S.{durable.name}")
    await connection.request("s.a", b"")
    task = asyncio.create_task(durable.run())
    try:
        await until(lambda: not durable.has_kept(ALL, 1, 3))
        assert durable.has_kept(ALL, 2, 4)
    finally:
        await end_tasks([task])


@pytest.mark.slow
@pytest.mark.parametrize("is_recreated", [True, False])
async def test_a_consumer_that_vanished_while_the_bridge_was_stopped_leaves_a_gap(connection, is_recreated):
    """Messages that were discarded beside an idle consumer had other subjects."""
    await make_stream(connection, "S", "s.>", "other", retention="interest")
    names = DurableNames(Saved(), bytes(32), 1, ())
    await connection.request("s.a", b"")
    async with running(connection, names=names) as durable:
        assert durable.has_kept(ALL, 0, 2), "a message from before the publication is no loss"
    if is_recreated:
        await connection.api("STREAM.DELETE.S")
        await make_stream(connection, "S", "s.>", "other", retention="interest")
    await connection.request("s.a" if is_recreated else "other", b"")
    for _ in ("start", "restart"):
        async with running(connection, names=names) as durable:
            assert not durable.last_error
            assert durable.has_kept(ALL, 0, 3) != is_recreated
            assert durable.has_kept(ALL, 1, 3)


async def test_a_subject_that_a_reader_does_not_subscribe_to_stays_and_is_reported(connection):
    await make_stream(connection, "S", "s.>", retention="workqueue")
    async with running(connection) as durable:
        for subject in ("s.b", "s.a"):
            await connection.request(subject, b"")
        cursor = await opened(connection, "S", ("s.a",))
        await read_all(cursor)
        durable.confirm(7, ("s.a",), 2, cursor)
        await until(lambda: "'s.b' wait for twin 7" in durable.last_error)
        await until_left(connection, 1)


@pytest.mark.parametrize(("retention", "words"), [("limits", "limits retention"), ("workqueue", "not unique")])
async def test_a_stream_that_cannot_hold_messages_is_reported(connection, retention, words):
    await make_stream(connection, "S", "s.>", retention=retention)
    worker = {"durable_name": "worker", "ack_policy": "explicit", "filter_subject": "s.a"}
    await connection.api("CONSUMER.CREATE.S.worker", {"stream_name": "S", "config": worker})
    async with running(connection) as durable:
        assert words in durable.last_error


@pytest.mark.parametrize("retention", ["workqueue", "interest"])
async def test_the_consumer_of_an_earlier_release_is_kept_through_new_keys_and_lost_state(connection, retention):
    await make_stream(connection, "S", "s.>", retention=retention)
    name = "rmb-bridge-3ddbeecf9826"
    config = {"durable_name": name, "ack_policy": "explicit", "filter_subject": "s.>", "headers_only": True}
    await connection.api(f"CONSUMER.CREATE.S.{name}", {"stream_name": "S", "config": config})
    await connection.request("s.a", b"")
    saved = Saved()
    for key, (state, relay) in enumerate([(saved, "first"), (saved, "moved"), (Saved(), "moved")]):
        async with running(connection, names=DurableNames(state, bytes([key]) * 32, 1, [relay])) as durable:
            assert (durable.name, durable.last_error, durable.absent_readers) == (name, "", [7])
    for twin, relay in ((2, "moved"), (1, "of another network")):
        assert await DurableNames(Saved(), b"x" * 32, twin, [relay]).find(connection, "S", "s.>") != name


def test_a_confirmation_does_not_apply_to_a_recreated_stream():
    confirmations = Confirmations([7])
    confirmations.add(7, ALL, Confirmation(100, newest_ns=50, heard_s=0))
    assert confirmations.is_stored("s.a", 1, 50)
    assert not confirmations.is_stored("s.a", 1, 51)


def test_overlapping_subscriptions_all_confirm_until_one_goes_silent():
    confirmations = Confirmations([7])
    confirmations.add(7, ("s.a",), Confirmation(1, 50, heard_s=0))
    confirmations.add(7, ALL, Confirmation(9, 50, heard_s=1))
    assert (confirmations.is_stored("s.a", 2, 1), confirmations.is_stored("s.b", 3, 1)) == (False, True)
    confirmations.expire(EXPIRE_S)
    assert confirmations.is_stored("s.a", 2, 1)
