"""The small HTTP port."""

import asyncio

import pytest
from aiohttp import ClientSession

from rmb_peer.monitoring.http import Page, json_page, serve_pages
from tests.support.ports import server_port


@pytest.mark.parametrize("host", ["::", "127.0.0.1"])
async def test_pages(host: str) -> None:
    """`::` is every address, that of IPv4 included."""

    async def page() -> Page:
        return json_page(200, {"well": True})

    port = server_port()
    async with serve_pages(host, port, {"/health": page}, "test/1"):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"GET /health HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        answer = await reader.read()
        writer.close()
    assert answer.startswith(b"HTTP/1.1 200 OK")
    assert b"Server: test/1" in answer
    assert answer.endswith(b'{"well":true}')


BROWSER = {"User-Agent": "Mozilla/5.0", "Accept-Language": "en"}
METRICS_CLIENTS = [
    ({"Host": "rebound.test:9100", **BROWSER}, 403),
    ({"Host": "rebound.test", **BROWSER, "User-Agent": "Prometheus/3.0", "X-Forwarded-For": "192.0.2.1"}, 403),
    ({"Host": "localhost:9100", **BROWSER}, 200),
    ({"Host": "behind-tls.test", **BROWSER, "Sec-Fetch-Mode": "navigate"}, 200),
    ({"Host": "node-7.test:9100", "User-Agent": "Prometheus/3.0"}, 200),
    ({"Host": "node-7.test", "User-Agent": "curl/8.0", "X-Forwarded-For": "192.0.2.1"}, 200),
]


async def check_metrics_clients(address):
    async with ClientSession(f"http://{address}") as http:
        for headers, status in METRICS_CLIENTS:
            async with http.get("/metrics", headers=headers) as response:
                assert response.status == status, headers


async def test_metrics_reject_dns_rebinding_but_no_scraper():
    async def page():
        return Page(200, b"up 1", "text/plain")

    async with serve_pages("127.0.0.1", 0, {"/metrics": page}, "test/1") as address:
        await check_metrics_clients(address)
