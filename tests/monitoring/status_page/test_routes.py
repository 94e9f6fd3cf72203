"""The paths of the status page, as any HTTP client sees them."""

import asyncio

import orjson
import pytest
from aiohttp import ClientSession

from rmb_peer.monitoring.status_page import routes
from tests.monitoring.status_page.sample import MESSAGE, sample_page, sample_view
from tests.support.status_token import BEARER
from tests.support.waiting import PATIENCE_S


async def test_the_page_and_its_events() -> None:
    """Files with a strict policy, a view at once, single messages, nothing else."""
    async with sample_page(sample_view()) as address, ClientSession(f"http://{address}", headers=BEARER) as http:
        for path, kind in (("/", "text/html"), ("/page/page.css", "text/css"), ("/page/page.js", "text/javascript")):
            async with http.get(path) as answer:
                assert (answer.status, answer.content_type) == (200, kind)
                assert answer.headers["Content-Security-Policy"].startswith("default-src 'none'")
        async with http.get("/page/view.py") as answer:
            assert answer.status == 404
        async with http.get("/page/events") as answer:
            assert answer.content_type == "text/event-stream"
            view = orjson.loads((await answer.content.readline()).removeprefix(b"data: "))
            assert view["title"] == "Gateway porto (twin 7)" and len(view["charts"]) == 4
        async with http.get("/page/where", params={"name": " my-ref "}) as answer:
            assert (await answer.json())["orders"][0]["messages"] == [MESSAGE]
        for name in ("", "x" * 301):
            async with http.get("/page/where", params={"name": name}) as answer:
                assert answer.status == 400


async def test_who_may_not_see_it() -> None:
    """A browser asks for the token, also on the same machine."""
    async with sample_page(sample_view()) as address, ClientSession(f"http://{address}") as http:
        for path in ("/", "/page/events", "/page/where?name=x", "/page/page.js"):
            async with http.get(path) as answer:
                assert answer.status == 401 and answer.headers["WWW-Authenticate"].startswith("Basic ")
                assert "status --token" in await answer.text()


async def test_open_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    """There is room for some, and they do not hold up a program that stops."""
    monkeypatch.setattr(routes, "VIEWERS_MAX", 1)
    monkeypatch.setattr(routes, "LOOK_S", 3600.0)
    async with ClientSession(headers=BEARER) as http:
        async with sample_page(sample_view()) as address:
            first = await http.get(f"http://{address}/page/events")
            async with http.get(f"http://{address}/page/events") as second:
                assert second.status == 503
        async with asyncio.timeout(PATIENCE_S):
            assert (await first.content.read()).startswith(b"data: ")
