"""A job whose confirmation was lost is reported as a possible repeat, and no other."""

import time
from collections import Counter

import pytest

from rmb_peer.bridges.configuration.subscription import Subscription
from rmb_peer.bridges.core.positions import Position, Step
from rmb_peer.bridges.messages.stream_copy import StreamCopy
from rmb_peer.bridges.nats import target
from rmb_peer.bridges.nats.connection import NatsUnavailable
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.nats.target import NotStored, Target
from tests.bridges.nats.test_target import signed
from tests.support.nats import connected, make_stream, nats_server
from tests.support.scripted_streams import SavedPositions
from tests.support.tcp_proxy import HOST, TcpProxy
from tests.support.waiting import until

pytestmark = pytest.mark.slow


class Link(TcpProxy):
    """The bridge's connection to NATS. At a confirmation, it calls `fault` and passes nothing on."""

    fault = None

    async def to_client(self, data, connection):
        if self.fault and b'"seq":' in data and b'"type":' not in data:
            self.fault()
            return b""
        return data


class Site:
    """A subscriber whose queue T is shared with a local producer and a worker, which use the connection `local`."""

    def __init__(self, local, link, connection):
        self.local = local
        self.link = link
        self.connection = connection
        self.saved = SavedPositions()

    async def start(self):
        record, _ = signed(1)
        subscription = Subscription(record.author, (1,), "plant.>")
        self.copy = StreamCopy(subscription, record.stream, Target(self.connection), self.saved, Counter(), time.time)
        return await self.retry()

    async def retry(self):
        await self.connection.up.wait()
        await self.copy.load()
        return self.copy.progress.repeats

    async def store(self, sequence):
        record, signature = signed(sequence)
        made = Step(Position(record.incarnation_ns, sequence - 1), [record], Position(record.incarnation_ns, sequence))
        self.copy.pass_expired(made)
        await self.copy.store(made, {sequence: signature}, from_author=True)

    async def work(self):
        await self.local.api("STREAM.PURGE.T")

    async def finish_local_job(self):
        await self.work()
        await self.local.request("plant.local", b"")
        await self.work()


@pytest.fixture
async def site(request, tmp_path):
    async with nats_server(tmp_path) as server, connected(NatsLogin((server.url,))) as local:
        await make_stream(local, "T", "plant.>", retention="workqueue", **getattr(request, "param", {}))
        async with (
            Link(int(server.url.rpartition(":")[2])) as link,
            connected(NatsLogin((f"nats://{HOST}:{link.port}",))) as connection,
        ):
            made = Site(local, link, connection)
            await made.start()
            yield made


@pytest.mark.parametrize("job", [1, 2], ids=["first ever", "first after a clean stop"])
async def test_a_killed_bridge_reports_until_its_next_clean_stop(site, job):
    if job == 2:
        await site.store(1)
        await site.copy.close()
        await site.start()
    at_kill = SavedPositions()
    site.link.fault = lambda: (at_kill.update(site.saved), site.link.cut())
    with pytest.raises(NatsUnavailable):
        await site.store(job)
    site.link.fault = None
    site.saved = at_kill
    await site.work()
    assert "up to 1 finished" in await site.start()
    await site.store(job)
    assert await site.start()
    await site.copy.close()
    assert not await site.start()


@pytest.mark.parametrize("then", ["a retry", "a stop"])
@pytest.mark.parametrize("fault", ["cut", "silence"])
async def test_a_running_bridge_reports_a_lost_confirmation(site, fault, then, monkeypatch):
    await site.store(1)
    monkeypatch.setattr(target, "ANSWER_S_MAX", 1)
    site.link.fault = site.link.cut if fault == "cut" else lambda: None
    with pytest.raises((NatsUnavailable, NotStored)):
        await site.store(2)
    site.link.fault = None
    await site.work()
    if then == "a stop":
        await site.copy.close()
    assert "up to 1 finished" in await (site.start() if then == "a stop" else site.retry())


@pytest.mark.parametrize("site", [{"max_msgs": 1, "discard": "new"}], indirect=True)
async def test_a_full_queue_and_a_stop_after_nats_are_no_alarm(site):
    await site.store(1)
    with pytest.raises(NotStored):
        await site.store(2)
    await site.finish_local_job()
    assert not await site.retry()
    site.link.down = True
    site.link.cut()
    await until(lambda: not site.connection.up.is_set())
    await site.copy.close()
    site.link.down = False
    await site.finish_local_job()
    assert not await site.start()
