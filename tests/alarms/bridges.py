"""The shop's jobs go to the office through NATS, and the office's files to the shop through S3.

NATS and the S3 server keep the real clock, so time is real while a request to them is open.
"""

import asyncio
import secrets
from contextlib import ExitStack, asynccontextmanager, nullcontext, suppress
from dataclasses import replace

from rmb_peer.bridges.app import BridgeProcess
from rmb_peer.bridges.configuration.bucket_settings import BucketPublication, BucketSettings, BucketSubscription
from rmb_peer.bridges.configuration.settings import SubscriptionSettings
from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.nats import pulls
from rmb_peer.bridges.nats.connection import JetStreamRefused, NatsConnection
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.problems import listed_problems
from rmb_peer.runtime.problems import is_healthy
from tests.alarms.company import Company, stopped, task_of
from tests.gateway.stories.steps import WEEK_S, address
from tests.support.nats import connected, make_stream, nats_server
from tests.support.s3 import login_of, s3_server, s3_store
from tests.support.stepped.stories import clock
from tests.support.tcp_proxy import TcpProxy

QUEUED_MAX = 5


def _wait_for_nats():
    """A story has its own process."""
    calling, fetch = NatsConnection.calling, pulls.Pulls.fetch

    async def calling_in_real_time(connection, call, *concerns):
        is_idle = call.__qualname__.startswith("Pulls.wait")
        with nullcontext() if is_idle else clock().real_time():
            return await calling(connection, call, *concerns)

    async def fetch_in_real_time(*arguments):
        with clock().real_time():
            return await fetch(*arguments)

    NatsConnection.calling, pulls.Pulls.fetch = calling_in_real_time, fetch_in_real_time
    pulls.SILENCE_S_MAX = WEEK_S  # the server's heartbeats come in real seconds


class Bridges(Company):
    async def start(self):
        await super().start()
        await self.office.stop()
        await self.shop.stop()
        _wait_for_nats()
        stopping = self.network.stack.enter_context(ExitStack())
        with clock().real_time():
            await self._start_servers()
        self.network.stack.callback(stopping.enter_context, clock().real_time())
        office, shop = self.office.id, self.shop.id
        self.bridges = {}
        self.shop_bridge = await self._bridge(
            "shop",
            BucketSettings(subscribe=(BucketSubscription("files", "copies", twin=office, bytes_per_s=100_000),)),
            publish=(Publication("jobs.>", "JOBS", frozenset([office])),),
        )
        await self._bridge(
            "office",
            BucketSettings(publish=(BucketPublication("files", frozenset([shop])),)),
            subscribe=(SubscriptionSettings("jobs.>", "JOBS", twin=shop),),
        )
        await self.keep_using("NATS bridge", self._copy_job)
        await self.keep_using("S3 bridge", self._copy_file)

    async def _start_servers(self):
        enter, folder = self.network.stack.enter_async_context, self.network.folder
        self.s3_server = await enter(s3_server(folder / "s3"))
        self.s3 = await enter(s3_store(self.s3_server, "files", "copies"))
        self.nats, self.to_nats, self.to_s3 = {}, {}, {}
        for site in ("office", "shop"):
            server = await enter(nats_server(folder / site / "nats"))
            self.nats[site] = await enter(connected(NatsLogin((server.url,))))
            self.to_nats[site] = await enter(TcpProxy(int(server.url.rpartition(":")[2])))
            self.to_s3[site] = await enter(TcpProxy(self.s3_server.port))
        await make_stream(self.nats["shop"], "JOBS", "jobs.>")
        await make_stream(self.nats["office"], "JOBS", "jobs.>", retention="workqueue")

    async def _bridge(self, name, buckets, **entries):
        site = getattr(self, name)
        login = replace(login_of(self.s3_server), endpoint=f"http://127.0.0.1:{self.to_s3[name].port}")
        settings = replace(
            site.bridge_settings(),
            nats=NatsLogin((f"nats://127.0.0.1:{self.to_nats[name].port}",)),
            buckets=replace(buckets, login=login, messages_first=False),
            data=self.network.folder / name / "bridge",
            http=address(),
            **entries,
        )
        self.scrape(name, settings.http)

        def running():
            self.bridges[name] = BridgeProcess(settings, site.identity, names=None)
            return task_of(self.bridges[name].run())

        return await self.program(running)

    def failed_check(self, site):
        problems = listed_problems(self.bridges[site].status())
        return [problem for problem in problems if not is_healthy([problem])]

    async def _copy_job(self):
        await self.nats["shop"].request(subject := f"jobs.{secrets.token_hex()}", b"")
        await asyncio.sleep(8)
        with suppress(JetStreamRefused):
            return await self.nats["office"].api("STREAM.MSG.GET.JOBS", {"last_by_subj": subject})

    async def _copy_file(self):
        await self.s3.put("files", key := secrets.token_hex(), b"1")
        await asyncio.sleep(20)
        return [page async for page in self.s3.pages("copies", key) if page]

    @asynccontextmanager
    async def shop_is_deployed(self):
        async with stopped(self.shop_bridge):
            await asyncio.sleep(20)
        yield

    def shop_loses_power(self):
        return self.power_cut(self.bridge_is_dead())

    @asynccontextmanager
    async def jobs_drain(self):
        """The office's stream is full, and gets room for a few jobs at a time."""

        async def work():
            while True:
                await asyncio.sleep(20)
                await self.nats["office"].api("STREAM.PURGE.JOBS")

        await self.nats["office"].api("STREAM.PURGE.JOBS")
        async with self._target_stream(max_msgs=QUEUED_MAX, discard="new"), task_of(work()):
            for _ in range(20 * QUEUED_MAX):
                await self.nats["shop"].request("jobs.old", b"")
            yield

    @asynccontextmanager
    async def files_drain(self):
        await self.s3.put("files", "large", secrets.token_bytes(2_000_000))
        yield

    def bridge_is_dead(self):
        return stopped(self.shop_bridge)

    def nats_is_dead(self):
        return _refusing(self.to_nats["office"])

    def s3_is_dead(self):
        return _refusing(self.to_s3["shop"])

    def stream_rejects_jobs(self):
        return self._target_stream(max_msg_size=1)

    @asynccontextmanager
    async def bucket_rejects_files(self):
        async def without_writes(data, _):
            if data.startswith(b"PUT "):
                raise ConnectionError
            return data

        self.to_s3["shop"].to_server = without_writes
        self.to_s3["shop"].cut()
        yield
        del self.to_s3["shop"].to_server
        self.to_s3["shop"].cut()

    @asynccontextmanager
    async def _target_stream(self, **limits):
        config = (await self.nats["office"].api("STREAM.INFO.JOBS"))["config"]
        await self.nats["office"].api("STREAM.UPDATE.JOBS", config | limits)
        yield
        await self.nats["office"].api("STREAM.UPDATE.JOBS", config)


@asynccontextmanager
async def _refusing(proxy):
    await proxy.close()
    yield
    await proxy.open()
