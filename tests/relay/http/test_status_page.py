"""The status page on a whole relay: where it is, and where nobody finds it."""

from pathlib import Path
from typing import Any

import orjson
import pytest
from aiohttp import ClientSession

from relay.settings.operations import OperationSettings
from relay.store.keys import STATUS_TOKEN
from tests.monitoring.status_page.sample import relay_that_waits
from tests.monitoring.test_http import check_metrics_clients
from tests.support.relay import Directory, relay
from tests.support.status_token import BEARER
from tests.support.waiting import until

TOKEN = "0123456789abcdef" * 4  # as from `openssl rand -hex 32`


async def first_view(http: ClientSession) -> dict[str, Any]:
    async with http.get("/page/events") as answer:
        assert answer.status == 200
        view: dict[str, Any] = orjson.loads((await answer.content.readline()).removeprefix(b"data: "))
        return view


async def test_at_home(tmp_path: Path) -> None:
    """A relay that is tried out shows it on its only port, also while gateways use the same path."""
    async with relay(tmp_path, Directory(7), domains=()) as bed:
        headers = {"Authorization": f"Bearer {(await bed.store.get(STATUS_TOKEN)).decode()}"}
        async with ClientSession(bed.http, headers=headers) as http, bed.client(7) as client:
            await (await client.ping())
            view = await first_view(http)
        assert view["tone"] == "good" and view["title"].startswith("Relay localhost:")
        assert [chart["title"] for chart in view["charts"]][2] == "Connected gateways"
        async with ClientSession(bed.http) as http, http.get("/") as answer:
            assert answer.status == 401


@pytest.mark.slow
async def test_where_strangers_come_in(tmp_path: Path) -> None:
    """On the port of a relay with a name there is a page only with a token file."""
    async with relay(tmp_path / "a", Directory(7)) as bed, ClientSession(bed.http) as http:
        for path in ("/", "/page/events", "/page/page.js"):
            async with http.get(path) as answer:
                assert (answer.status, await answer.text()) == (404, "page not found")
    (tmp_path / "token").write_text(TOKEN)
    operating = OperationSettings(status_token_file=tmp_path / "token")
    async with relay(tmp_path / "b", Directory(7), operating=operating) as bed:
        async with ClientSession(bed.http) as http, http.get("/") as answer:
            assert answer.status == 401
        async with ClientSession(bed.http, headers={"Authorization": f"Bearer {TOKEN}"}) as http:
            assert (await first_view(http))["tone"] == "good"


async def test_on_a_port_of_its_own(tmp_path: Path) -> None:
    """It needs a token even if no file is given, as on the public port."""
    async with (
        relay(tmp_path, Directory(7), operating=OperationSettings(admin_host="127.0.0.1")) as bed,
        ClientSession(f"http://{bed.app.admin_address}") as http,
        http.get("/") as answer,
    ):
        assert answer.status == 401


async def test_retry_now(tmp_path: Path) -> None:
    """For those who may see the page, from the page itself, and only of a relay that has failed."""
    ours = {"RMB-Page": "1"} | BEARER
    async with relay_that_waits(tmp_path) as (node, far), ClientSession(f"http://127.0.0.1:{node.port}") as http:
        for method, name, headers, status in [
            ("POST", far.name, BEARER, 403),
            ("POST", far.name, ours | {"Sec-Fetch-Site": "same-site"}, 403),
            ("POST", far.name, {"RMB-Page": "1"}, 401),
            ("GET", far.name, ours, 404),
            ("OPTIONS", far.name, {"Origin": "http://other.test", "Access-Control-Request-Method": "POST"}, 404),
            ("POST", "unknown.test", ours, 409),
            ("POST", far.name, ours, 204),
        ]:
            assert far.uids == []
            async with http.request(method, "/page/retry", params={"name": name}, headers=headers) as answer:
                assert answer.status == status
                assert "Access-Control-Allow-Origin" not in answer.headers
        await until(lambda: far.uids == ["waits"])


@pytest.mark.slow
async def test_the_admin_port_with_a_token(tmp_path):
    """Local clients need it for the page. Scrapers and `rmb-relay status` need none."""
    (tmp_path / "token").write_text(TOKEN)
    operating = OperationSettings(admin_host="127.0.0.1", status_token_file=tmp_path / "token")
    async with relay(tmp_path, Directory(7), operating=operating) as bed:
        async with ClientSession(f"http://{bed.app.admin_address}", headers={"RMB-Page": "1"}) as http:
            for method, path, status in [("GET", "/", 401), ("POST", "/page/retry", 401), ("GET", "/readyz", 200)]:
                async with http.request(method, path) as response:
                    assert response.status == status
        await check_metrics_clients(bed.app.admin_address)
