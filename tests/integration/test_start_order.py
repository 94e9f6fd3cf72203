"""Every program that has a systemd unit starts before all that it needs, and ends up working without a person.

The hub and the relay have a Redis server each, and the shop has an embedded one. Servers of other projects run
throughout, behind proxies that open late.
"""

import asyncio
from contextlib import AsyncExitStack, closing, suppress
from functools import partial
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest

from rmb_peer.commands.systemd.programs import (
    BRIDGE,
    FORWARD,
    GATEWAY,
    KINDS,
    PROXY,
    PX,
    RELAY,
    SERVE,
    TUNNELS,
    WATCH,
    WORKER,
)
from rmb_peer.px.api.socket_client import connected
from rmb_peer.px.settings import read_settings
from rmb_peer.sdk import CallError, Client
from tests.support.bridges import sides
from tests.support.nats import make_stream
from tests.support.ports import HOST, server_port
from tests.support.processes import ROOT
from tests.support.programs import new_secret
from tests.support.px_members import cluster_files
from tests.support.s3 import contents, login_of, s3_server, s3_store
from tests.support.services import valkey
from tests.support.tcp_proxy import TcpProxy
from tests.support.units import Supervised, stop
from tests.support.waiting import PATIENCE_S, until, until_slowly

pytestmark = pytest.mark.slow

CONFIG = ("--config", "gateway.toml")
SITE = """\
name = '{name}'
relay = 'ws://127.0.0.1:{relay}'
redis = '{redis}'
data = 'data'
mnemonic-file = 'secret'
allow = ['hub:*', 'shop:*']
[bridge]
nats.server = 'nats://127.0.0.1:{nats}'
s3 = {{endpoint = 'http://127.0.0.1:{s3}', access-key = '{login.access_key}', secret-key = '{login.secret_key}'}}
"""
SHOP = """\
publish.subjects = [{{subject = 'jobs', stream = 'JOBS', durable = true, readers = ['hub']}}]
publish.buckets = [{{bucket = 'photos', readers = ['hub']}}]
[[serve]]
command = 'tcp'
tcp = '127.0.0.1:{web}'
allow = ['hub']
"""
HUB = """\
subscribe.subjects = [{subject = 'jobs', stream = 'JOBS', twin = 'shop'}]
subscribe.buckets = [{bucket = 'photos', local-bucket = 'copies', twin = 'shop', trash-days = 0}]
"""


async def greet(reader, writer):
    with closing(writer), suppress(OSError, asyncio.IncompleteReadError):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nConnection: close\r\n\r\nhello")


async def is_greeted(port, path):
    with suppress(OSError):
        reader, writer = await asyncio.open_connection(HOST, port)
        with closing(writer):
            writer.write(f"GET {path} HTTP/1.1\r\nHost: localhost:{port}\r\nConnection: close\r\n\r\n".encode())
            return b"hello" in await reader.read()


async def has_worker(client):
    with suppress(CallError):
        return await client.call("shop", "calc.add", [1, 2])


@pytest.fixture
async def servers(tmp_path):
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        shop, hub = await enter(sides(tmp_path))
        await make_stream(shop.connection, "JOBS", "jobs", retention="workqueue")
        await make_stream(hub.connection, "JOBS", "jobs")
        s3 = await enter(s3_server(tmp_path / "s3"))
        store = await enter(s3_store(s3, "photos", "copies"))
        web = await enter(await asyncio.start_server(greet, HOST, 0))
        ports = {"shop_nats": shop.nats.port, "hub_nats": hub.nats.port, "s3": urlsplit(s3.url).port}
        ports["web"] = web.sockets[0].getsockname()[1]
        for name in ("relay_redis", "hub_redis"):
            ports[name] = server_port()
            await enter(valkey(tmp_path / name, ports[name]))
        proxies = {name: TcpProxy(port, server_port()) for name, port in ports.items()}
        for proxy in proxies.values():
            stack.push_async_callback(proxy.close)
        yield SimpleNamespace(shop=shop, hub=hub, store=store, login=login_of(s3), proxies=proxies)


def make_site(folder, entries, **values):
    folder.mkdir()
    (folder / "secret").touch(0o600)
    (folder / "secret").write_text(new_secret())
    (folder / "gateway.toml").write_text(SITE.format(name=folder.name, **values) + entries)
    return folder


def make_stages(folder, ports, login):
    """Return the services in groups, each of which needs the later ones."""
    site = partial(make_site, relay=ports.relay, s3=ports.s3, login=login)
    shop = site(folder / "shop", SHOP.format(web=ports.web), redis="embedded:socket", nats=ports.shop_nats)
    hub = site(folder / "hub", HUB, redis=f"redis://{HOST}:{ports.hub_redis}", nats=ports.hub_nats)
    relay_flags = ("--listen", f"{HOST}:{ports.relay}", "--redis", f"redis://{HOST}:{ports.relay_redis}")
    return [
        [
            Supervised(PROXY, hub, (*CONFIG, "--listen", str(ports.proxy))),
            Supervised(FORWARD, hub, (*CONFIG, str(ports.forward), "shop", "tcp")),
            Supervised(BRIDGE, hub, CONFIG),
            Supervised(BRIDGE, shop, CONFIG),
            Supervised(SERVE, shop, (*CONFIG, "web", "--http", f"http://{HOST}:{ports.web}")),
            Supervised(TUNNELS, shop, CONFIG),
            Supervised(WATCH, shop, (*CONFIG, str(folder / "scans"), "shop", "scan", "--delete", "--settle", "0")),
            Supervised(SERVE, shop, (*CONFIG, "scan", "--store", str(folder / "inbox"))),
            Supervised(WORKER, shop, (str(ROOT / "examples/sdk_service.py"),), RMB_CONFIG=str(shop / "gateway.toml")),
        ],
        [Supervised(GATEWAY, hub, CONFIG), Supervised(GATEWAY, shop, CONFIG)],
        [Supervised(RELAY, folder, relay_flags)],
    ]


async def check_work(servers, ports, count):
    async def copies():
        return len(await contents(servers.store, "copies"))

    await servers.hub.until_stored("JOBS", count)
    await until_slowly(copies, equals=count)
    await until_slowly(lambda: is_greeted(ports.proxy, "/shop/web/"))
    await until_slowly(lambda: is_greeted(ports.forward, "/"))
    async with Client(f"redis://{HOST}:{ports.hub_redis}") as client:
        await until_slowly(lambda: has_worker(client))
    assert len(await servers.hub.stored("JOBS")) == count


@pytest.mark.release
async def test_sites_and_their_relay_start_in_reverse_order_twice(servers, tmp_path):
    late_ports = {name: proxy.port for name, proxy in servers.proxies.items()}
    ports = SimpleNamespace(relay=server_port(), proxy=server_port(), forward=server_port(), **late_ports)
    stages = make_stages(tmp_path, ports, servers.login)
    assert {PX, *(service.kind for stage in stages for service in stage)} == set(KINDS.values())
    for name in ("scans", "inbox"):
        (tmp_path / name).mkdir()
    for boot in (1, 2):
        (tmp_path / f"scans/{boot}.pdf").write_bytes(b"scan")
        await servers.shop.connection.request("jobs", b"job")
        await servers.store.put("photos", f"photo-{boot}", b"photo")
        async with asyncio.TaskGroup() as tasks:
            started = [await asyncio.gather(*(service.start(tasks) for service in stage)) for stage in stages]
            await servers.proxies["relay_redis"].open()
            await servers.proxies["hub_redis"].open()
            for bridge in (service for service in stages[0] if service.kind is BRIDGE):
                await bridge.logs("bridge runs")  # only now does it try NATS and S3
            for proxy in servers.proxies.values():
                await proxy.open()
            await check_work(servers, ports, boot)
            await until_slowly(lambda: len(list(tmp_path.glob("inbox/*/*.pdf"))), equals=boot)
            for stage in started:
                await stop(stage)
        assert not [service.kind.name for stage in stages for service in stage if service.has_traceback()]
        for proxy in servers.proxies.values():
            await proxy.close()


async def test_a_px_member_starts_before_its_quorum_twice():
    with cluster_files(("alpha", "beta", "gamma")) as files:
        members = [Supervised(PX, file.parent, (str(file),)) for file in files]
        socket = read_settings(files[0]).socket
        for boot in (1, 2):
            async with asyncio.TaskGroup() as tasks, asyncio.timeout(PATIENCE_S):
                started = [await member.start(tasks) for member in members]
                await until(socket.exists)
                async with connected(socket) as member:
                    assert await member.submit("test", boot, [b"message"]) == [boot]
                await stop(started)
