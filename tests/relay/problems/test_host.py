"""Problems of a relay's Redis, disk, proxy and registry come and go."""

import asyncio
import os
import shutil
import sys
from pathlib import Path
from uuid import uuid4

import aiohttp
import pytest

from relay.app import RelayApp
from relay.monitoring.untrusted_proxies import REPORTED_S
from relay.settings.flags import parse_arguments
from rmb_peer.embedded.valkey_socket import url_in
from tests.support.named_network import NamedRelay
from tests.support.ports import server_port
from tests.support.relay import request, send
from tests.support.relay_problems import ADMIN, FORWARDED, assert_everywhere, gauge, machine
from tests.support.small_disk import run_on_small_disk
from tests.support.status_token import TOKEN_FLAG
from tests.support.stepped.stories import clock, story
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.mark.release
@story
async def test_redis_rejects_writes_may_evict_and_stops(network):
    relay = await machine(network, "acme", "--network=acme")
    redis = relay.now.redis
    await relay.is_healthy()
    for setting in ("maxmemory", "min-replicas-to-write"):
        await redis.config_set(setting, 1)
        await relay.shows("not_ready")
        await redis.config_set(setting, 0)
        await relay.is_healthy()

    await redis.config_set("maxmemory", "1gb", "maxmemory-policy", "allkeys-lru")
    await relay.shows("store_may_evict")
    await redis.config_set("maxmemory-policy", "noeviction")
    await relay.is_healthy()

    await relay.server.kill()
    await relay.shows("not_ready", "network_unknown")
    await relay.server.restart()
    await relay.is_healthy()


@story
async def test_requests_come_through_an_untrusted_proxy(network):
    relay = await machine(network, "relay", "--federation-from=rust.test=192.0.2.1")
    url = f"http://{relay.name}/"
    async with aiohttp.request("GET", f"{url}.well-known/rmb", headers=FORWARDED):
        await relay.shows("proxy_untrusted")
    async with aiohttp.request("POST", url, data=request(9, 7).SerializeToString(), headers=FORWARDED):
        await relay.shows("proxy_clients_rejected")
    clock().leap(REPORTED_S)
    await relay.is_healthy()


@pytest.mark.release
@story
async def test_the_relay_with_the_registry_stops(network):
    first = await machine(network, "first", "--registry-read=all")
    second = await machine(network, "second", "--registry", first.now.registry_url)
    await second.is_healthy()
    await first.stop()
    await second.shows("registry_copy_failing")
    await first.start("--registry-read=all")
    await second.is_healthy()


@pytest.mark.release
def test_a_backlog_fills_a_disk_that_other_files_crowd(tmp_path):
    run_on_small_disk(tmp_path, 128, "tests.relay.problems.test_host")


async def fill_and_free(disk: Path) -> None:
    (other := disk / "other").write_bytes(bytes(116 * 2**20))
    flags = [
        "--network=acme",
        "--tls=off",
        ADMIN,
        TOKEN_FLAG,
        "--drain-s=0",
        "--sender-share=100",
        f"--data={disk / 'relay'}",
    ]
    address = f"127.0.0.1:{server_port()}"
    async with RelayApp(parse_arguments([*flags, "--listen", address, "--domain", address], raises=True)) as app:
        relay = NamedRelay(app, None, url_in(disk / "relay"))
        assert app._retention.total_bytes == shutil.disk_usage(disk).total // 3
        office, shop = await relay.join("office"), await relay.join("shop")
        await assert_everywhere(relay, "disk_low")
        async with relay.client(office) as client:

            async def send_until_full():
                await send(client, request(office.id, shop.id, uuid4().hex, payload=os.urandom(200_000)))
                return "disk_exhausted" in await gauge(app.admin_address)

            await until(send_until_full, pause_s=0.05)
            await assert_everywhere(relay, "disk_exhausted", "not_ready")
            other.unlink()
            await assert_everywhere(relay)


if __name__ == "__main__":
    asyncio.run(fill_and_free(Path(sys.argv[1])))
