"""The lease of standby bridges in a real JetStream."""

import asyncio

import pytest

from rmb_peer.bridges.nats.connection import NatsConnection, NatsUnavailable
from rmb_peer.bridges.nats.lease import STREAM, NatsLease
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.protocol.errors import OtherError
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.support.nats import connected, nats_server


def lease_on(connection, clock, name="bridge"):
    lease = NatsLease(connection, name, 30)
    lease._now_s = lambda: clock[0]
    return lease


@pytest.mark.slow
async def test_one_contender_wins_and_the_server_rejects_a_former_holder(tmp_path):
    async with nats_server(tmp_path) as server, connected(NatsLogin((server.url,))) as connection:
        clock = [0.0]
        leases = [lease_on(connection, clock) for _ in range(5)]
        assert sum(await asyncio.gather(*(one.take() for one in leases))) == 1
        assert await lease_on(connection, clock, "another").take()
        old, new, third, *_ = sorted(leases, key=lambda one: not one.held)
        await old.save("position", "1")
        for _ in range(3):
            clock[0] += 20
            assert (await old.take(), await new.take()) == (True, False)

        clock[0] += 29
        assert (old.held, await new.take()) == (False, False)
        clock[0] += 1
        assert await new.take()
        assert new.epoch > old.epoch
        with pytest.raises(OtherError, match="wrong last sequence"):
            await old.save("position", "2")
        assert (await new.load("position"), await new.load("unknown")) == ("1", None)
        assert not await old.take()
        await old.release()
        assert not await third.take()

        await new.release()
        assert await third.take()

        assert not await new.take()
        await connection.api(f"STREAM.DELETE.{STREAM}")
        assert not await new.take(), "the holder may not have noticed"
        clock[0] += 30
        assert await new.take()


async def test_a_process_that_was_paused_while_it_acquired_the_lease_can_take_over_later(tmp_path):
    async with nats_server(tmp_path) as server, connected(NatsLogin((server.url,))) as connection:
        clock = [0.0]
        paused, other = lease_on(connection, clock), lease_on(connection, clock)
        taking = asyncio.create_task(paused.take())
        await asyncio.sleep(0)
        clock[0] += 30
        assert not await taking
        await other.take()
        clock[0] += 30
        assert await other.take()
        await other.release()
        assert await paused.take()


async def test_a_renewal_does_not_wait_for_all_saves(tmp_path):
    async with nats_server(tmp_path) as server, connected(NatsLogin((server.url,))) as connection:
        lease = NatsLease(connection, "bridge", 30)
        assert await lease.take()
        saves = [asyncio.create_task(lease.save(str(number), "1")) for number in range(20)]
        await asyncio.sleep(0)
        assert await lease.take()
        assert sum(one.done() for one in saves) < 5
        await asyncio.gather(*saves)


async def test_a_missing_permission_is_reported(tmp_path):
    users = 'authorization { users = [{user: a, password: b, permissions: {publish: {deny: "$RMB.>"}}}] }'
    async with (
        nats_server(tmp_path, users) as server,
        connected(NatsLogin((server.url.replace("//", "//a:b@"),))) as connection,
    ):
        lease = NatsLease(connection, "bridge", 30)
        assert not await lease.take()
        assert "$RMB.bridge" in lease.trouble


async def test_no_call_is_sent_without_the_lease(tmp_path):
    async with nats_server(tmp_path) as server:
        held = [True]
        connection = NatsConnection(NatsLogin((server.url,)), lambda: held[0])
        task = asyncio.create_task(connection.run())
        try:
            await connection.client()
            held[0] = False
            with pytest.raises(NatsUnavailable, match="lost its lease"):
                await connection.api("STREAM.CREATE.A", {"name": "A"})
            held[0] = True
            assert (await connection.api("STREAM.NAMES"))["total"] == 0
        finally:
            await end_tasks([task])


async def test_a_full_account_is_reported_with_a_way_out(tmp_path):
    account = "accounts { A { jetstream { max_file: 100 }, users: [{user: a, password: b}] } }"
    async with (
        nats_server(tmp_path, account) as server,
        connected(NatsLogin((server.url.replace("//", "//a:b@"),))) as connection,
    ):
        lease = NatsLease(connection, "bridge", 30)
        assert not await lease.take()
        assert "without --standby" in lease.trouble


async def test_the_stream_gets_a_size_if_the_account_requires_one(tmp_path):
    account = "accounts { A { jetstream { max_bytes_required: true }, users: [{user: a, password: b}] } }"
    async with (
        nats_server(tmp_path, account) as server,
        connected(NatsLogin((server.url.replace("//", "//a:b@"),))) as connection,
    ):
        assert await NatsLease(connection, "bridge", 30).take()
