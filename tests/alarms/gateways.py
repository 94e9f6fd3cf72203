"""The office and a partner's plant use the shop's services all the time. Each event is a context manager."""

import asyncio
import json
import secrets
import time
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import replace

import aiohttp
from aiohttp import web
from redis.exceptions import RedisError

from rmb_peer.commands.tunnelling.entries import outline_of, read_entries
from rmb_peer.commands.tunnelling.runner import Runner
from rmb_peer.queues import keys
from rmb_peer.sdk import Service
from tests.alarms.company import EVERY_S, Company, stopped, task_of
from tests.gateway.stories.steps import WEEK_S, publish, restart, subscribe
from tests.support.network import Network
from tests.support.partners import make_partners, share
from tests.support.ports import server_port

TIMEOUT_S = 60
LISTED_MAX = 10_000


class Gateways(Company):
    async def start(self):
        await super().start()
        self.scrape("office", self.office.config.http)
        self.scrape("shop", self.shop.config.http)
        self.delay_s, self.arrived = dict.fromkeys(("price", "order", "quote", "web"), 0), set()
        self.news_per_read = LISTED_MAX
        self.kiosk = await self.network.site("kiosk")
        await self.kiosk.stop()
        await self.kiosk.server.kill()
        await self._start_partner()
        await self._start_tunnels()
        self.workers = {name: await self._worker(name) for name in ("price", "order", "quote")}
        await subscribe(self.shop, "news")
        await subscribe(self.office, "news", via=[self.shop.id], ret="own-news")
        self.reader = await self.program(lambda: task_of(self._read_news()))
        self.calls = await self.keep_using("calls", lambda: self._call(self.office, "price"))
        self.orders = await self.keep_using("durable messages", self._order)
        await self.keep_using("HTTP tunnels", self._get)
        await self.keep_using("TCP tunnels", self._connect)
        await self.keep_using("topics", self._publish)
        self.partner_calls = await self.keep_using("partners", lambda: self._call(self.plant, "quote"))

    async def _start_partner(self):
        globex = Network(self.network.folder, self.network.stack)
        self.partner_relay = await self.relay_of(globex, "globex")
        self.plant = await globex.site("plant")
        ours, theirs = self.network.primary.now, globex.primary.now
        await make_partners(ours, theirs)
        await share(ours, theirs, self.shop)
        await share(theirs, ours, self.plant)

    async def _start_tunnels(self):
        self.ports = ports = {name: server_port() for name in ("web", "pg", "proxy", "forward")}
        self.web_server = await self.program(self._web_server)
        self.tcp_server = await self.program(self._tcp_server)
        self.tunnels = await self._tunnels(
            self.shop,
            f'[[serve]]\ncommand = "web"\nhttp = "http://127.0.0.1:{ports["web"]}"\nallow = ["office"]\n'
            f'[[serve]]\ncommand = "pg"\ntcp = "127.0.0.1:{ports["pg"]}"\nallow = ["office"]\n',
            allow=("office:*", "plant@globex:*"),
            topic_list_max=LISTED_MAX,  # by default, a reader has ten minutes to return
        )
        await self._tunnels(
            self.office,
            f'[[forward]]\nlisten = {ports["forward"]}\nsite = "shop"\ncommand = "pg"\n'
            f'[proxy]\nlisten = {ports["proxy"]}\nto = "shop/web"\n',
        )

    async def _tunnels(self, site, tables, **settings):
        (file := self.network.folder / f"{site.id}.toml").write_text(tables)
        site.config = replace(site.config, tables=outline_of(read_entries(file)), **settings)
        await restart(site)

        @asynccontextmanager
        async def running():
            runner = Runner(site.config.redis, lambda: read_entries(file))
            task = asyncio.create_task(runner.run())
            yield
            runner.abort()
            await task

        return await self.program(running)

    async def _worker(self, command):
        async def handle(request):
            await self._delay(command)
            self.arrived.add(json.loads(request.payload))
            return b"done"

        def running():
            service = Service(self.shop.config.redis)
            service.command(command)(handle)
            return task_of(service.serve())

        return await self.program(running)

    @asynccontextmanager
    async def _web_server(self):
        async def handle(_):
            await self._delay("web")
            return web.Response()

        runner = web.ServerRunner(web.Server(handle, handler_cancellation=True), shutdown_timeout=1)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", self.ports["web"]).start()
        yield
        await runner.cleanup()

    @asynccontextmanager
    async def _tcp_server(self):
        async def echo(reader, writer):
            with closing(writer), suppress(OSError):
                while line := await reader.readline():
                    writer.write(line)

        with closing(await asyncio.start_server(echo, "127.0.0.1", self.ports["pg"])):
            yield

    async def _delay(self, command):
        began_s = time.time()
        while time.time() < began_s + self.delay_s[command]:
            await asyncio.sleep(5)

    async def _read_news(self):
        while True:
            with suppress(RedisError):
                for message in await self.shop.redis.rpop("news", self.news_per_read) or ():
                    self.arrived.add(json.loads(message).get("json"))
            await asyncio.sleep(5)

    async def _call(self, caller, command):
        await caller.send(self.shop.id, command, ret=(replies := secrets.token_hex()), exp=TIMEOUT_S)
        reply = await caller.redis.brpop(replies, 2 * TIMEOUT_S)
        return reply and not json.loads(reply[1])["err"]

    async def _order(self, keep_s=WEEK_S):
        await self.office.send("shop", "order", json=(text := secrets.token_hex()), keep=keep_s, one_way=True)
        return await self._arrives(text)

    async def _publish(self):
        await publish(self.office, "news", text := secrets.token_hex())
        return await self._arrives(text)

    async def _arrives(self, text):
        await asyncio.sleep(8)
        return text in self.arrived

    async def _get(self):
        with suppress(aiohttp.ClientError):
            async with aiohttp.request("GET", f"http://127.0.0.1:{self.ports['proxy']}/") as response:
                return response.ok

    async def _connect(self):
        """Each connection stays open until the next one begins, so every event finds one."""
        with suppress(OSError):
            reader, writer = await asyncio.open_connection("127.0.0.1", self.ports["forward"])
            with closing(writer):
                writer.write(b"hello\n")
                echoed = await reader.readline()
                await asyncio.sleep(EVERY_S)
                return echoed == b"hello\n"

    @asynccontextmanager
    async def shop_is_deployed(self):
        programs = *self.workers.values(), self.reader, self.tunnels, self.web_server, self.tcp_server
        async with stopped(*programs, self.shop):
            await asyncio.sleep(20)
        yield

    def shop_loses_power(self):
        return self.power_cut(self.gateway_is_dead(), stopped(*self.workers.values(), self.reader, self.tunnels))

    @asynccontextmanager
    async def idle_partner_is_down(self):
        async with stopped(self.partner_calls):
            await asyncio.sleep(5)
            async with stopped(self.partner_relay):
                yield

    @asynccontextmanager
    async def commands_are_mistyped(self):
        await self.office.send("shop", "prize", exp=210)
        await self.office.send("shop", "ordre", keep=WEEK_S, one_way=True)
        await self.plant.send(self.shop.id, "qoute", exp=210)
        yield
        assert await self.shop.redis.exists(*map(keys.command_list, ("prize", "ordre", "qoute"))) == 3

    @asynccontextmanager
    async def _backlog(self, caller, command, **fields):
        """A slow worker has more to do than it can finish during the event."""
        self.delay_s[command] = 10
        for _ in range(20):
            await caller.send(self.shop.id, command, **fields)
        yield
        assert await self.shop.redis.llen(keys.command_list(command))
        self.delay_s[command] = 0

    @asynccontextmanager
    async def calls_drain(self):
        async with stopped(self.calls), self._backlog(self.office, "price", exp=900):
            yield

    def orders_drain(self):
        return self._backlog(self.office, "order", keep=1800, one_way=True)

    @asynccontextmanager
    async def quotes_drain(self):
        async with stopped(self.partner_calls), self._backlog(self.plant, "quote", exp=900):
            yield

    @asynccontextmanager
    async def news_drain(self):
        self.news_per_read = 2
        await publish(self.office, "news", *range(100))
        yield
        assert await self.shop.redis.llen("news")
        self.news_per_read = LISTED_MAX

    def price_worker_is_dead(self):
        return stopped(self.workers["price"])

    def quote_worker_is_dead(self):
        return stopped(self.workers["quote"])

    @asynccontextmanager
    async def order_worker_is_dead(self):
        """The gateway judges a queue by its oldest request, so no order with a longer `keep` may precede this one."""
        async with stopped(self.orders):
            await asyncio.sleep(5)
            await self.workers["order"].stop()
            await self._order(keep_s=1800)
            yield
            await self.workers["order"].start()

    @asynccontextmanager
    async def reader_is_dead(self):
        async with stopped(self.reader):
            await self.shop.redis.lpush("news", *["{}"] * LISTED_MAX)
            yield

    def tunnels_are_dead(self):
        return stopped(self.tunnels)

    def web_server_is_dead(self):
        return stopped(self.web_server)

    def tcp_server_is_dead(self):
        return stopped(self.tcp_server)

    @asynccontextmanager
    async def gateway_is_dead(self):
        await self.shop.kill()
        yield
        await self.shop.start()

    def price_worker_hangs(self):
        return self._hanging("price")

    def web_server_hangs(self):
        return self._hanging("web")

    @asynccontextmanager
    async def _hanging(self, command):
        self.delay_s[command] = WEEK_S
        yield
        self.delay_s[command] = 0

    @asynccontextmanager
    async def kiosk_stays_off(self):
        await self.office.send("kiosk", "order", keep=1800, one_way=True)
        yield
        await self.kiosk.server.restart()
        await self.kiosk.start()

    @asynccontextmanager
    async def needed_partner_is_down(self):
        async with self.idle_partner_is_down():
            await self.shop.send(self.plant.id, "rmb.version", exp=900)
            yield
