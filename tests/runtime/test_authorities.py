"""Every TLS client accepts a certificate without key identifiers if its CA is named, and stays strict otherwise.

Before Python 3.13, a fixture sets the later default flags.
"""

import asyncio
import ssl
from contextlib import asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace

import aiohttp
import pytest
import redis
import urllib3.connection
from aiohttp import web

from relay.commands import scrape
from relay.directory.partner_addresses import PartnerAddresses
from relay.federation.resolver import CheckedResolver
from relay.federation.web_proxy import RelayConnector
from relay.store.client import connect
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.s3.login import S3Login
from rmb_peer.commands.diagnostics.relay import _handshake
from rmb_peer.http.connection_pools import ConnectionPools
from rmb_peer.px.settings import read_settings
from rmb_peer.px.transport.tcp import TcpCarrier
from rmb_peer.registry.session import open_session
from rmb_peer.registry.tfchain.node_socket import NodeSocket
from rmb_peer.runtime.network.authorities import client_context, http_tls
from rmb_peer.runtime.network.relay_trust import RelayTrust, current_trust
from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.library import open_redis, open_synchronous_redis
from rmb_peer.store.whole_cluster import whole_store
from rmb_peer.transport.dialling import dial
from tests.support.certificates import authority_pem, plain_pair
from tests.support.cluster import cluster
from tests.support.forward_proxy import ForwardProxy, forget_proxies
from tests.support.nats import connected, nats_server
from tests.support.px_members import cluster_files
from tests.support.replicated import HOST, NAME, Sentinel
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import PATIENCE_S

named_both_ways = pytest.mark.parametrize("by", ["setting", "variable"])


def strictly(create):
    def create_strict(*arguments, **options):
        context = create(*arguments, **options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    return create_strict


@pytest.fixture(autouse=True)
def tls(tmp_path, monkeypatch):
    """The files and the context of a server, among clients with the defaults of Python 3.13."""
    forget_proxies(monkeypatch)
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR", "AWS_CA_BUNDLE", "REQUESTS_CA_BUNDLE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setattr(ssl, "create_default_context", strictly(ssl.create_default_context))
    monkeypatch.setattr(
        urllib3.connection, "create_urllib3_context", strictly(urllib3.connection.create_urllib3_context)
    )
    authority, server = plain_pair()
    certificate, key = server.write(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    return SimpleNamespace(ca=authority.write(tmp_path, "ca")[0], certificate=certificate, key=key, context=context)


@pytest.fixture
def ca(by, tls, monkeypatch):
    """The value of a setting that names the CA; `None` if `SSL_CERT_FILE` names it."""
    if by == "setting":
        return tls.ca
    monkeypatch.setenv("SSL_CERT_FILE", str(tls.ca))
    return None


def is_strict(context):
    return bool(context.verify_flags & ssl.VERIFY_X509_STRICT)


def test_only_a_named_authority_clears_the_flag(tls):
    default = ssl.create_default_context()
    assert client_context().verify_flags == default.verify_flags and is_strict(default)
    assert client_context(tls.ca).verify_flags == default.verify_flags & ~ssl.VERIFY_X509_STRICT
    assert http_tls() is True
    assert is_strict(StoreAddress.of(open_redis("rediss://localhost")).tls)
    login = NatsLogin(("tls://localhost",), certificate=tls.certificate, key=tls.key)
    assert is_strict(login.options()["tls"])


def query(ca):
    return f"?ssl_ca_certs={ca}" if ca else ""


async def library(url):
    async with open_redis(url) as client:
        await client.ping()


async def own(url):
    client = StoreClient(StoreAddress.of(open_redis(url)))
    try:
        await client.call(("PING",))
    finally:
        await client.close()


async def blocking(url):
    with open_synchronous_redis(url, answer_s_max=PATIENCE_S) as client:
        await asyncio.to_thread(client.ping)


each_client = pytest.mark.parametrize("ping", [library, own, blocking])


@pytest.fixture
async def redis_port(tls, store_of_worker):
    async with TcpProxy(StoreAddress.of(open_redis(store_of_worker)).port, tls=tls.context) as proxy:
        yield proxy.port


@named_both_ways
@each_client
async def test_redis(ping, redis_port, ca):
    await ping(f"rediss://{HOST}:{redis_port}{query(ca)}")
    with pytest.raises(redis.ConnectionError, match="mismatch"):
        await ping(f"rediss://127.1:{redis_port}{query(ca)}")


@each_client
async def test_redis_with_another_authority(ping, redis_port, tmp_path):
    (other := tmp_path / "other.pem").write_bytes(authority_pem())
    with pytest.raises(redis.ConnectionError, match="local issuer"):
        await ping(f"rediss://{HOST}:{redis_port}{query(other)}")


@each_client
async def test_redis_with_a_client_certificate(ping, redis_port, tls):
    tls.context.verify_mode = ssl.CERT_REQUIRED
    tls.context.load_verify_locations(tls.ca)
    await ping(f"rediss://{HOST}:{redis_port}{query(tls.ca)}&ssl_certfile={tls.certificate}&ssl_keyfile={tls.key}")


@pytest.mark.ci_rows("own")
@pytest.mark.skipif(redis.VERSION < (7,), reason="redis-py has these options since version 7")
@each_client
async def test_flags_in_a_redis_url_still_count(ping, redis_port, tls):
    url = f"rediss://{HOST}:{redis_port}{query(tls.ca)}"
    await ping(f"{url}&ssl_exclude_verify_flags=VERIFY_X509_PARTIAL_CHAIN")
    with pytest.raises(redis.ConnectionError, match="Key Identifier"):
        await ping(f"{url}&ssl_include_verify_flags=VERIFY_X509_STRICT")


async def test_an_applications_own_redis_client_stays_strict(redis_port, tls):
    await library(url := f"rediss://{HOST}:{redis_port}{query(tls.ca)}")
    async with redis.asyncio.Redis.from_url(url) as client:
        with pytest.raises(redis.ConnectionError, match="Key Identifier"):
            await client.ping()


@pytest.mark.ci_rows("variable")
@pytest.mark.slow
@named_both_ways
async def test_sentinel(redis_port, tls, ca, tmp_path):
    sentinel = Sentinel(tmp_path / "sentinel", [f"sentinel monitor {NAME} {HOST} {redis_port} 9"])
    await sentinel.start()
    try:
        async with TcpProxy(sentinel.port, tls=tls.context) as proxy:
            for ping in (library, own, blocking):
                await ping(f"rediss+sentinel://{HOST}:{proxy.port}/{NAME}{query(ca)}")
    finally:
        await sentinel.client.aclose()
        await sentinel.stop()


@pytest.mark.ci_rows("variable")
@pytest.mark.slow
@named_both_ways
async def test_cluster(tls, ca, tmp_path):
    def as_for_a_backup():
        with open_synchronous_redis(url, answer_s_max=PATIENCE_S) as seed, whole_store(seed) as whole:
            return whole.get("a")

    async with cluster(tmp_path, shards=1) as ([node], _), TcpProxy(node.port, tls=tls.context) as proxy:
        await node.client.config_set("cluster-announce-ip", HOST, "cluster-announce-port", proxy.port)
        url = f"rediss://{HOST}:{proxy.port}{query(ca)}"
        store = connect([url], cluster=True, timeout_s=PATIENCE_S)
        try:
            await store.set("a", 1)
            assert await store.info()
        finally:
            await store.aclose()
        assert await asyncio.to_thread(as_for_a_backup) == b"1"


@pytest.mark.slow
@named_both_ways
async def test_nats(tls, ca, tmp_path):
    settings = f"tls {{ cert_file: '{tls.certificate}', key_file: '{tls.key}' }}"
    async with (
        nats_server(tmp_path, settings) as server,
        connected(NatsLogin((server.url.replace("nats:", "tls:"),), ca=ca)),
    ):
        pass


@pytest.fixture
async def web_port(tls):
    """An HTTPS server that accepts WebSockets, and responds to other requests with an empty body."""

    async def respond(request):
        if not (socket := web.WebSocketResponse()).can_prepare(request):
            return web.Response()
        await socket.prepare(request)
        await socket.receive()
        return socket

    runner = web.ServerRunner(web.Server(respond), shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, HOST, 0, ssl_context=tls.context).start()
    yield runner.addresses[0][1]
    await runner.cleanup()


@asynccontextmanager
async def https_proxy(port, tls, monkeypatch):
    proxy = ForwardProxy(port)
    monkeypatch.setattr("rmb_peer.runtime.network.proxies._LOOPBACK", ())
    async with await asyncio.start_server(proxy.http, HOST, 0, ssl=tls.context) as server:
        monkeypatch.setenv("https_proxy", f"https://{HOST}:{server.sockets[0].getsockname()[1]}")
        yield
        assert proxy.asked


async def link(port):
    (await dial(f"wss://{HOST}:{port}", (), 1000)).transport.abort()


async def registry(port):
    async with open_session(url := f"https://{HOST}:{port}").client as client, client.get(url):
        pass


async def doctor(port):
    writer = await _handshake(HOST, port, current_trust().tls_for(HOST, port, secure=True))
    writer.close()
    await writer.wait_closed()


async def relay_status(port):
    await asyncio.to_thread(scrape.get, f"https://{HOST}:{port}", "/")


async def other_relay(port):
    connector = RelayConnector(CheckedResolver(PartnerAddresses(True)))
    async with aiohttp.ClientSession(connector=connector) as client, client.get(f"https://{HOST}:{port}", ssl=True):
        pass


async def web_service(port):
    async with ConnectionPools(1, 1000)._new_session(None) as client, client.get(f"https://{HOST}:{port}"):
        pass


async def chain_node(port):
    await asyncio.to_thread(lambda: NodeSocket(f"wss://{HOST}:{port}", open_s_max=PATIENCE_S).close())


@named_both_ways
@pytest.mark.parametrize("reach", [link, registry, doctor, relay_status])
async def test_relays(reach, web_port, ca):
    with RelayTrust(ca_file=ca).applied():
        await reach(web_port)


@pytest.mark.parametrize("by", ["variable"])
@pytest.mark.parametrize("reach", [other_relay, web_service, chain_node])
async def test_clients_without_a_setting(reach, web_port, ca):
    await reach(web_port)


async def bucket(port, ca):
    client = S3Login(f"https://{HOST}:{port}", access_key="a", secret_key="b", ca=ca).client(1)
    try:
        await asyncio.to_thread(client.head_bucket, Bucket="b")
    finally:
        client.close()


@pytest.mark.slow
@named_both_ways
async def test_s3(web_port, ca):
    """botocore does not set the flag. If a later version does, this fails on Python 3.13 and later."""
    await bucket(web_port, ca)


@pytest.mark.slow
@named_both_ways
async def test_s3_through_an_https_proxy(web_port, tls, ca, monkeypatch):
    async with https_proxy(web_port, tls, monkeypatch):
        await bucket(web_port, ca)


@pytest.mark.parametrize("by", ["variable"])
@pytest.mark.parametrize("reach", [link, registry, chain_node])
async def test_an_https_proxy(reach, web_port, tls, ca, monkeypatch):
    async with https_proxy(web_port, tls, monkeypatch):
        await reach(web_port)


async def test_px(tls):
    with cluster_files(("alpha", "beta")) as files:
        settings = replace(read_settings(files[0]), certificate=tls.certificate, key=tls.key, roots=tls.ca)
    carrier = TcpCarrier(settings)
    accepted = asyncio.Queue()
    stop = await carrier.listen(accepted.put_nowait)
    try:
        peer = replace(settings.peers[0], name="localhost", host=HOST, port=settings.port, roots=None)
        (await carrier.connect(peer)).close()
        (await accepted.get()).close()
    finally:
        stop()
