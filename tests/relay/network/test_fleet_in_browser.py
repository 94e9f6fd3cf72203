"""A running relay's page in a real browser, with 50 sites of which two have trouble.

With `RMB_PICTURES=DIRECTORY`, the test saves its screens there. The manual shows `relay-page.png`.
"""

import os
import time
from pathlib import Path

import aiohttp
import pytest

from relay.directory import contacts
from relay.network import fleet_reader
from relay.store import keys
from rmb_peer.monitoring.status_page import routes
from rmb_peer.protocol.problem_reports import END
from tests.support.browser import browser, needs_chromium
from tests.support.fleet import add_healthy_sites
from tests.support.named_network import named_relay
from tests.support.waiting import until

pytestmark = [needs_chromium, pytest.mark.release]

NAMES = "[...document.querySelectorAll('#listed td:first-child')].map((cell) => cell.textContent)"
FIRST_TWO_END = "document.querySelectorAll('#listed tbody tr')[1].getBoundingClientRect().bottom"


async def test_two_sites_with_trouble_are_on_the_first_screen(tmp_path, monkeypatch):
    for module, name in ((contacts, "WRITE_S"), (fleet_reader, "PAUSE_S_MAX"), (routes, "LOOK_S")):
        monkeypatch.setattr(module, name, 0.2)
    async with named_relay(tmp_path, "--admin-listen=127.0.0.1:0") as relay, browser(tmp_path / "browser") as tab:
        await add_healthy_sites(relay, [f"shop-{number:02}" for number in range(1, 49)], "shops")
        slow, failed = await relay.join("office", "staff"), await relay.join("warehouse", "staff")
        clients = [relay.client(slow), relay.client(failed)]
        for client in clients:
            client.user_agent_header = "rmb-peer/0.11.0 (directory)"

        async def backdate():
            await relay.redis.hset(keys.PROBLEMS_SINCE, failed.id, f'{{"durable_failed": {int(time.time()) - 720}}}')

        async def shows_age():
            await backdate()  # after 30 s, the age is rounded to 13 min
            return "failed (durable_failed, wakes somebody)12 min ago" in await tab.run("byId('listed').textContent")

        await backdate()
        async with clients[0] as first, clients[1] as second:
            for client, code in ((first, b"disk_low"), (second, b"durable_failed")):
                await client.pong(b"problem %s warning" % code)
                await client.pong(END)
            await tab.open(f"http://{relay.app.admin_address}/")
            await tab.until(
                "document.querySelector('#state.bad')?.textContent.startsWith('2 of 50 sites have problems')"
            )
            await tab.until("document.getAnimations().length === 0")
            for width, height, picture in ((390, 664, "phone.png"), (1280, 462, "relay-page.png")):
                await tab.resize(width, height)
                if folder := os.environ.get("RMB_PICTURES"):
                    Path(folder, picture).write_bytes(await tab.picture())
                assert (await tab.run(NAMES))[:3] == ["warehouse", "office", "shop-01"]
                assert await tab.run(f"scrollY === 0 && {FIRST_TWO_END} <= {height}")
                assert await tab.run("document.documentElement.scrollWidth") <= width
            await until(shows_age)

            async def shows(*names):
                await until(lambda: tab.run(NAMES), equals=list(names))

            async def choose(select, value):
                await tab.run(f"byId('{select}').value = '{value}'; byId('filter').dispatchEvent(new Event('input'))")

            await tab.click("#filter input")
            await tab.type("48")
            await shows("shop-48")
            await tab.run("byId('filter').reset()")
            await choose("group", "staff")
            await shows("warehouse", "office")
            await choose("condition", "wakes somebody")
            await shows("warehouse")
            await second.pong(END)
            await shows()
            await tab.until("document.querySelector('#state.wait') !== null")
            await tab.run("byId('filter').reset()")
            await tab.until("!byId('more').hidden")
            await tab.run("byId('more').click()")
            await tab.until(f"{NAMES}.length === 50")
        await tab.until("byId('listed').textContent.includes('officeOffline. Its last report: Disk space is low')")
        async with aiohttp.request("GET", f"http://{relay.app.admin_address}/page/sites") as stranger:
            assert stranger.status == 401
