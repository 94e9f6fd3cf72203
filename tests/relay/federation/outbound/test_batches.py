"""Batches that overlap on a link to another relay."""

import asyncio
import random
from collections import defaultdict
from contextlib import asynccontextmanager

import pytest

from relay.federation.outbound import batches
from relay.federation.outbound.batches import Batches
from relay.federation.outbound.link_transport import RelayLinkTransport
from relay.federation.outbound.transport import QueuedEnvelope, TryAgain
from rmb_peer.protocol.link.outcomes import IS_SAFE, LinkOutcome, OutcomeCode
from rmb_peer.runtime.concurrency.tasks import end_tasks
from rmb_peer.transport import rmb2
from tests.support.far_relay import far_relay
from tests.support.relay import request
from tests.support.relay_sender import Outbox, sender_of
from tests.support.waiting import until


@asynccontextmanager
async def sending():
    async with far_relay() as far:
        far.ends = lambda uid: None if uid.startswith("slow") else IS_SAFE
        sender = sender_of(outbox := Outbox(), RelayLinkTransport("far.test", far.way, dict))

        def put(uid, source=1, destination=9):
            outbox.put(request(source, destination, uid).SerializeToString())
            sender.wake()

        running = asyncio.create_task(sender.run())
        try:
            yield far, outbox, sender, put
        finally:
            await end_tasks([running])


async def test_a_call_passes_a_backlog_and_nothing_in_flight_is_read_again():
    async with sending() as (far, _, sender, put):
        for number in range(1000):
            put(f"slow{number}")
        await far.until_got(1)
        for uid in ("first", "second"):
            put(uid, source=2)
            await far.until(lambda uid=uid: uid in far.got)
            sender.recheck()
        assert len(set(far.got)) == len(far.got)


async def test_a_full_mailbox_cuts_no_other_batch():
    async with sending() as (far, outbox, _, put):
        put("slow photo")
        await far.until_got(1)
        put("slow order", destination=8)
        await far.until_got(2)
        await far.end("slow order", LinkOutcome(OutcomeCode.REFUSED, 0, "mailbox full", 1))
        await (await far.sockets[0].ping())
        far.ends = lambda uid: IS_SAFE
        put("next order", destination=8)
        await far.end("slow photo")
        await until(lambda: not outbox.waiting)
        assert far.got == ["slow photo", "slow order", "slow order", "next order"]


async def test_no_batch_overtakes_a_failed_one_on_a_new_connection():
    async with far_relay() as far:
        far.ends = lambda uid: None
        flying = Batches(link := RelayLinkTransport("far.test", far.way, dict))
        first, second = (Outbox().put(request(1, 9, uid).SerializeToString()) for uid in "ab")
        flying.start([first])
        await far.until_got(1)
        far.sockets[0].transport.abort()
        await until(lambda: not link.connected)
        flying.start([second])
        ((queued, result),), has_unsent = await flying.collect()
        assert queued is first and isinstance(result, TryAgain) and has_unsent
        await flying.close()


async def test_waiting_for_the_socket_is_no_missing_acknowledgement(monkeypatch):
    checks = []
    async with far_relay() as far:
        link = RelayLinkTransport("far.test", far.way, dict)
        await link.deliver([QueuedEnvelope("1", request(1, 9).SerializeToString(), 2**40)])
        link._ack_timeout_s = 0.01
        monkeypatch.setattr(rmb2, "socket_capacity", lambda *_: checks.append(0) or 0)
        photo = QueuedEnvelope("2", request(1, 9, payload=bytes(500_000)).SerializeToString(), 2**40)
        delivering = asyncio.create_task(link.deliver([photo]))
        await until(lambda: len(checks) > 20 or delivering.done())
        assert not delivering.done()
        await link.close()
        await delivering


@pytest.mark.parametrize("seed", range(3))
async def test_each_sender_keeps_its_order_across_lost_connections(monkeypatch, seed):
    monkeypatch.setattr(batches, "OVERLAP_AFTER_S", 0.001)
    chance, arrived = random.Random(seed), defaultdict(list)
    async with sending() as (far, outbox, sender, put):
        for number in range(600):
            put(uid := f"{chance.choice(['slow', 'quick'])} {number}", source=1 + number % 3)
            if number % 10 == 0:
                await far.until(lambda uid=uid: uid in far.got)
                if chance.random() < 0.3:
                    sender.recheck()
            if number % 100 == 95:
                far.sockets[-1].transport.abort()
                far.ends = lambda uid, new=number: None if uid[0] == "s" and int(uid.split()[1]) > new else IS_SAFE
        far.ends = lambda uid: IS_SAFE
        await until(lambda: not outbox.waiting)
    for uid in dict.fromkeys(far.got):
        arrived[(number := int(uid.split()[1])) % 3].append(number)
    assert arrived == {source: list(range(source, 600, 3)) for source in range(3)}
