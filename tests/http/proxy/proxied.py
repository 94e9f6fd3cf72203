"""A proxy and `serve --http` between real gateways, for the tests of this directory."""

import asyncio
import logging
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace

import aiohttp
import pytest
import pytest_asyncio

from rmb_peer.http.base_url import BaseUrl
from rmb_peer.http.proxy.limits import Limits
from rmb_peer.http.proxy.server import Proxy
from rmb_peer.http.service import HttpService
from rmb_peer.sdk.service import Service
from tests.support.scripted_http import scripted_http, sends
from tests.support.waiting import NEVER_S

LIMITS = Limits(requests=8, body_bytes=2**20, timeout_s=NEVER_S, client_timeout_s=NEVER_S)
EVENTS = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n"
TOKEN = "0123456789abcdef"


@asynccontextmanager
async def background(work, stop):
    task = asyncio.create_task(work)
    try:
        yield
    finally:
        stop()
        await task


@asynccontextmanager
async def offered(site):
    async with scripted_http() as server:
        service = HttpService(
            site.store.url, "web", BaseUrl.parse(server.url), workers=8, timeout_s=NEVER_S, whole_bytes_max=1000,
            lease_s=30, retries=0,
        )  # fmt: skip
        async with background(service.serve(), service.stop):
            yield server


class Setup:
    """A proxy at the first site; `server` is offered as `web` at the second."""

    def __init__(self, network, stack, server):
        self.network, self.stack, self.server = network, stack, server
        self.twin = network.sites[1].twin

    async def start(self, token=None, options=None, **changes):
        proxy = Proxy(
            self.network.sites[0].store.url, "127.0.0.1", 0, token, replace(LIMITS, **changes), **options or {}
        )
        await self.stack.enter_async_context(background(proxy.run(), proxy.stop))
        await proxy.listening.wait()
        self.proxy, self.connections = proxy, proxy._connections
        self.port, self.root = proxy.port, f"http://127.0.0.1:{proxy.port}"
        self.url = f"{self.root}/{self.twin}/web"
        self.http = await self.stack.enter_async_context(aiohttp.ClientSession(auto_decompress=False))

    async def fetch(self, method="GET", url=None, **options):
        async with self.http.request(method, url or self.url, allow_redirects=False, **options) as response:
            return response.status, response.headers, await response.read()

    async def connect(self, method=None, rest="\r\n", version="1.1"):
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        self.stack.callback(writer.close)
        if method:
            writer.write(f"{method} /{self.twin}/web HTTP/{version}\r\nHost: localhost\r\n{rest}".encode())
        return reader, writer

    async def connect_untimed(self, method, rest="\r\n"):
        """Connect as the first client, and send a head that a short `client_timeout_s` cannot cut off."""
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(self.connections, "_idle_s", 60)
            reader, writer = await self.connect()
            while not self.connections.connections:
                await asyncio.sleep(0.001)
        writer.write(f"{method} /{self.twin}/web HTTP/1.1\r\nHost: localhost\r\n{rest}".encode())
        return reader

    async def offer_http(self, url):
        service = HttpService(
            self.network.sites[1].store.url, "raw", BaseUrl.parse(url), workers=1, timeout_s=60, whole_bytes_max=1000,
            lease_s=30, retries=0,
        )  # fmt: skip
        await self.stack.enter_async_context(background(service.serve(), service.stop))
        return f"{self.root}/{self.twin}/raw"

    async def offer_raw(self, handler):
        service = Service(self.network.sites[1].store.url)
        service.add("raw", handler, accepts_http=True)
        await self.stack.enter_async_context(background(service.serve(), service.stop))
        return f"{self.root}/{self.twin}/raw"


@pytest_asyncio.fixture(loop_scope="module")
async def setup(shared, caplog):
    async with AsyncExitStack() as stack:
        yield Setup(shared, stack, await stack.enter_async_context(offered(shared.sites[1])))
    assert [record for record in caplog.get_records("call") if record.levelno >= logging.ERROR] == []


def response(body=b"", status="200 OK", headers=""):
    return sends(f"HTTP/1.1 {status}\r\n{headers}Content-Length: {len(body)}\r\n\r\n".encode() + body)


class Events:
    """A script that sends one event, and then waits until its connection is closed."""

    def __init__(self):
        self.closed = asyncio.Event()

    async def __call__(self, reader, writer):
        self.writer = writer
        writer.write(EVENTS + b"Connection: close\r\n\r\n9\r\ndata: 1\n\n\r\n")
        with suppress(ConnectionError):
            await reader.read()
        self.closed.set()
