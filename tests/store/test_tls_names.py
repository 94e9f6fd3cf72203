"""Each kind of connection checks the name in the server's certificate, which redis-py 5 does not do by default."""

import asyncio
import ssl

import pytest
from redis import exceptions

from rmb_peer.store.address import StoreAddress
from rmb_peer.store.client import StoreClient
from rmb_peer.store.library import open_redis, open_synchronous_redis
from rmb_peer.store.watch import _connection
from tests.support.certificates import authority_pem, issue
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import PATIENCE_S

OTHER_NAME = "127.1"
"""Another way to write 127.0.0.1, which the certificate does not list."""


async def asynchronous(url):
    async with open_redis(url) as redis:
        await redis.ping()


async def own(url):
    client = StoreClient(StoreAddress.of(open_redis(url)))
    try:
        await client.call(("PING",))
    finally:
        await client.close()


async def blocking(url):
    with open_synchronous_redis(url, answer_s_max=PATIENCE_S) as redis:
        await asyncio.to_thread(redis.ping)


async def watching(url):
    with _connection(f"{url}&socket_timeout={PATIENCE_S}&socket_connect_timeout={PATIENCE_S}") as connection:
        await asyncio.to_thread(connection.connect)


@pytest.mark.parametrize("connect", [asynchronous, own, blocking, watching])
async def test_another_name_is_rejected_unless_the_url_allows_it(tmp_path, store_of_worker, connect):
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(*issue(1).write(tmp_path))
    authority = tmp_path / "authority.pem"
    authority.write_bytes(authority_pem())
    server = StoreAddress.of(open_redis(store_of_worker))
    async with TcpProxy(server.port, tls=context) as proxy:
        rest = f"{proxy.port}?ssl_ca_certs={authority}"
        await connect(f"rediss://127.0.0.1:{rest}")
        with pytest.raises(exceptions.ConnectionError, match="mismatch"):
            await connect(f"rediss://{OTHER_NAME}:{rest}")
        for option in ("ssl_cert_reqs=none", "ssl_check_hostname=false"):
            await connect(f"rediss://{OTHER_NAME}:{rest}&{option}")
