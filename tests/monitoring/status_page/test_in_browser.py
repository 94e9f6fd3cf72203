"""The status page in a real browser: mouse, keyboard, narrow windows, and texts that a stranger chose.

The picture in the manual is made here. Its file says from which page and data; when these have changed, the test makes
a new picture and fails once, so that somebody looks at it.
"""

import asyncio
import hashlib
from collections.abc import AsyncIterator
from dataclasses import replace
from importlib.resources import files
from pathlib import Path

import orjson
import pytest
import pytest_asyncio

from rmb_peer.monitoring.status_page import routes
from rmb_peer.monitoring.status_page.access import open_access
from rmb_peer.monitoring.status_page.view import Cell, Table
from rmb_peer.queues.codec.tracking import NO_ROW
from tests.monitoring.status_page.sample import (
    MESSAGE,
    ROWS,
    TRICK,
    FullHistory,
    relay_that_waits,
    sample_page,
    sample_view,
)
from tests.support.browser import Tab, browser, needs_chromium
from tests.support.processes import ROOT
from tests.support.services import emptied
from tests.support.status_token import TOKEN_FILE
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import until

PICTURE = ROOT / "docs" / "status-page.png"

LINES = """[...document.querySelectorAll('.whole')].map(one => [
    one.textContent, new Set([...one.getClientRects()].map(box => box.top)).size])"""
"""Each id and time, and the number of lines that it has."""

pytestmark = [needs_chromium, pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def tab(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Tab]:
    async with browser(tmp_path_factory.mktemp("chromium")) as opened:
        yield opened


async def test_mouse_and_keyboard(tab: Tab) -> None:
    """One message is found by both, and the search ends in words when there is nothing."""
    async with sample_page(sample_view()) as address:
        await tab.resize(1000, 800)
        await tab.open(f"http://{address}/")
        await tab.until("document.querySelector('.state.bad') !== null")
        assert await tab.run("document.title") == "! Gateway porto (twin 7)"
        assert await tab.run("document.querySelectorAll('svg path').length") == 8
        await tab.press("/", "/")
        await tab.type("my-ref")
        await tab.press("Enter", "\r")
        await tab.until("document.querySelectorAll('.steps li').length === 2")
        assert await tab.run("byId('found').firstChild.textContent") == "my-ref was handled by oslo at 08:00"
        await tab.run("document.getElementById('name').value = 'nothing'")
        await tab.click("#ask button")
        await tab.until("document.getElementById('found').textContent.startsWith('This gateway has no record of')")
    await tab.until("document.getElementById('state').textContent.startsWith('The program does not answer')")


async def test_a_message_links_to_its_timeline(tab: Tab) -> None:
    """By a click, by a second click on the same link, and by its address in a new page."""
    shown = "document.querySelectorAll('.steps li').length === 2"
    async with sample_page(sample_view()) as address:
        await tab.resize(390, 700)
        await tab.open(f"http://{address}/")
        await tab.until("document.querySelector('#rows td a') !== null")
        for _ in range(2):
            await tab.run("byId('found').replaceChildren(); document.querySelector('td a').scrollIntoView()")
            await tab.click("td a")
            await tab.until(shown)
            assert abs(await tab.run("byId('search').getBoundingClientRect().top")) < 2
        link = await tab.run("location.href")
        await tab.open("about:blank")
        await tab.open(link)
        await tab.until(shown)


async def test_retry_now(tab: Tab, tmp_path: Path) -> None:
    """On a whole relay, in a narrow window: by keyboard, whose place outlives a new table, and by mouse."""
    async with relay_that_waits(tmp_path, refusals=2) as (node, far):
        await tab.resize(320, 1600, dark=True)
        await tab.open(f"http://127.0.0.1:{node.port}/")
        await tab.until("document.querySelector('td button') !== null")
        assert await tab.run("document.documentElement.scrollWidth") <= 320
        assert await tab.run("getComputedStyle(document.body).backgroundColor") == "rgb(15, 19, 24)"
        await tab.press("Tab")
        await tab.run("window.first = document.activeElement.closest('tr').textContent")
        await tab.until("document.activeElement.closest('tr').textContent !== first")
        await tab.press("Enter", "\r")
        await tab.until("document.getElementById('done').textContent.endsWith('is tried at once.')")
        await until(lambda: node.statuses()[far.name].health.failures == 2)
        await tab.run("events.close()")  # nothing moves between aiming and pressing
        await tab.click("td button")
        await until(lambda: far.uids == ["waits"])


@pytest.mark.parametrize("width", [320, 390, 700, 1400])
async def test_every_width(tab: Tab, width: int) -> None:
    """Nothing sticks out to the side, and what is pressed is large enough for a finger."""
    async with sample_page(sample_view(trick="x" * 200)) as address:
        await tab.resize(width, 800)
        await tab.open(f"http://{address}/")
        await tab.until("document.querySelector('#rows table') !== null")
        assert await tab.run("document.documentElement.scrollWidth") <= width
        assert await tab.run("document.querySelector('#ask button').getBoundingClientRect().height") >= 44


@pytest.mark.parametrize(("width", "has_clipboard_api"), [(1280, True), (390, False)])
async def test_the_first_screen_has_the_remedy(tab: Tab, width: int, has_clipboard_api: bool) -> None:
    """The waking problem is first and red, its command can be copied also over plain HTTP, and no id or time wraps."""
    command = "rmb-peer dead retry --all --may-be-done"
    async with sample_page(sample_view()) as address:
        await tab.resize(width, 720)
        await tab.open(f"http://{address}/")
        await tab.until("document.querySelector('.state.bad') !== null && document.getAnimations().length === 0")
        colours = await tab.run(
            "[...document.querySelectorAll('#state, #problems b')].map(one => getComputedStyle(one).color)"
        )
        assert colours[0] == colours[1] != colours[2]
        assert await tab.run("document.querySelector('li.wake').getBoundingClientRect().bottom") < 720
        lines = await tab.run(LINES)
        assert {"1799999400000-0", "10 min ago", "12 s ago", "twin 12"} <= {text for text, _ in lines}
        assert {count for _, count in lines} == {1}
        await tab.do("Browser.grantPermissions", permissions=["clipboardReadWrite", "clipboardSanitizedWrite"])
        await tab.do("Emulation.setFocusEmulationEnabled", enabled=True)
        await tab.run("window.board = navigator.clipboard; board.writeText('nothing')")
        if not has_clipboard_api:
            await tab.run("delete Navigator.prototype.clipboard")
        await tab.click(f'button[aria-label="Copy: {command}"]')
        await tab.until("byId('done').textContent !== ''")
        assert await tab.run("board.readText()") == command


async def test_texts_of_strangers(tab: Tab) -> None:
    """They stay text, and cannot turn the reading direction."""
    async with sample_page(sample_view(trick=TRICK)) as address:
        await tab.open(f"http://{address}/")
        await tab.until("document.querySelector('table') !== null")
        assert await tab.run("document.querySelectorAll('img').length") == 0
        text = await tab.run("document.body.textContent")
        assert text.count(TRICK.replace("\u202e", "\\u{202e}")) == 9 and "\u202e" not in text


class SilentProxy(TcpProxy):
    """Holds all data, and closes nothing, while `is_open` is not set."""

    def __init__(self, address: str) -> None:
        super().__init__(int(address.rpartition(":")[2]))
        self.is_open = asyncio.Event()
        self.is_open.set()

    async def to_server(self, data, connection):
        await self.is_open.wait()
        return data

    to_client = to_server


async def search_for(tab: Tab, text: str) -> None:
    await tab.run(f"byId('name').value = {text!r}; byId('ask').requestSubmit()")


async def shows(tab: Tab, element: str, text: str) -> None:
    await tab.until(f"document.getElementById({element!r})?.innerText.includes({text!r})")


async def test_a_silent_program_is_reported_and_the_page_recovers(tab: Tab, monkeypatch) -> None:
    """The page's timers of up to 30 s run ten times faster, and longer ones never end."""
    monkeypatch.setattr(routes, "LOOK_S", 0.1)
    async with sample_page(sample_view()) as address, SilentProxy(address) as proxy:
        await tab.open(f"http://127.0.0.1:{proxy.port}/")
        await shows(tab, "state", "Messages flow")
        await tab.run(
            "window.timers = 0; window.real = setTimeout;"
            "window.setTimeout = (call, ms, ...more) => ms > 30000 ? 0 : (timers++, real(call, ms / 10, ...more))"
        )
        await tab.until("timers > 2")  # a view that stays the same is no silence
        proxy.is_open.clear()
        await search_for(tab, "my-ref")
        await shows(tab, "state", "The program does not answer")
        assert await tab.run("document.title") == "! The program does not answer: Gateway porto (twin 7)"
        await shows(tab, "found", "The search failed: the program does not answer")
        proxy.is_open.set()
        await shows(tab, "state", "Messages flow")
        await shows(tab, "found", "my-ref was handled by oslo")
        await tab.until("document.title === '! Gateway porto (twin 7)'")


@pytest.mark.parametrize("kind", ["file", "generated", "file while cut off"])
async def test_a_replaced_token_ends_an_open_page(tab: Tab, tmp_path, store_of_worker, monkeypatch, kind) -> None:
    monkeypatch.setattr(routes, "LOOK_S", 0.1)
    (file := tmp_path / "token").write_text(token := TOKEN_FILE.read_text().strip())
    async with emptied(store_of_worker) as redis:
        await redis.set("token", token)
        access = await open_access(None if kind == "generated" else file, redis.execute_command, "token", ())
        async with sample_page(sample_view(), access) as address, SilentProxy(address) as proxy:
            await tab.open(f"http://127.0.0.1:{proxy.port}/")
            await shows(tab, "rows", "order-4712")
            if kind == "file while cut off":
                proxy.cut()
            if kind == "generated":
                await redis.set("token", "another token of some length")
            else:
                file.write_text("another token of some length")
            await tab.until("!document.documentElement?.textContent.includes('order-4712')")


async def test_an_answer_follows_its_message_and_the_history_has_each_search(tab: Tab, monkeypatch) -> None:
    monkeypatch.setattr(routes, "LOOK_S", 0.1)
    state = "waits"

    async def find(name):
        order = {"verdict": "under way", "uid": "u", "messages": [MESSAGE]}
        sites = ["oslo", "twin 9"] if name == "u" else ["oslo"]
        orders = [order | {"site": site, "sentence": f"{name} {state} for {site}"} for site in sites]
        return {"headline": "several", "orders": orders, "notes": [], "read_at": "now"}

    async with sample_page(sample_view(), find=find) as address:
        await tab.open(f"http://{address}/#message=u")
        await shows(tab, "found", "several")
        await tab.run("document.querySelectorAll('#found a')[1].click()")
        await tab.until("document.querySelector('#found .state')?.textContent === 'u waits for twin 9'")
        await search_for(tab, "second")
        await shows(tab, "found", "second waits")
        state = "was handled"
        await shows(tab, "found", "second was handled")
        await tab.run("void (byId('found').textContent = '')")
        await tab.do("Page.reload")
        await shows(tab, "found", "second was handled")
        await tab.run("history.go(-2)")
        await shows(tab, "found", "several")


async def test_one_way_messages_are_filtered(tab: Tab) -> None:
    keys = "[...document.querySelectorAll('#rows td a')].map(one => one.textContent)"
    async with sample_page(sample_view()) as address:
        await tab.open(f"http://{address}/")
        await until(lambda: tab.run(keys), equals=["order-4712", "order-4713", "order-4698"])
        await tab.run("byId('select').site.focus()")
        await tab.type("lisbon")
        await tab.press("Enter", "\r")
        await until(lambda: tab.run(keys), equals=["order-4713", "order-4698"])
        await tab.run("byId('select').state.value = 'waiting'; byId('select').dispatchEvent(new Event('change'))")
        await shows(tab, "rows", NO_ROW)


async def test_lines_emoji_and_the_selection_stay(tab: Tab, monkeypatch) -> None:
    monkeypatch.setattr(routes, "LOOK_S", 0.1)
    text, age = "Traceback\nKeyError: \U0001f469\u200d\U0001f52c a\u200db", "young"

    async def view():
        return replace(sample_view(), tables=(Table("t", ("why", "age"), ((Cell(text), Cell(age)),), ""),))

    async with sample_page(sample_view(), view=view) as address:
        await tab.open(f"http://{address}/")
        await shows(tab, "tables", "young")
        await tab.run("getSelection().selectAllChildren(document.querySelector('#tables td span'))")
        age = "older"
        await shows(tab, "tables", "older")
        assert await tab.run("getSelection().toString()") == text.replace("a\u200db", "a\\u{200d}b")


@pytest.mark.release
async def test_the_picture_in_the_manual(tab: Tab) -> None:
    """It shows today's page."""
    names = ("page.html", "page.css", "page.js")
    page = b"".join(files("rmb_peer.monitoring.status_page").joinpath(name).read_bytes() for name in names)
    mark = (
        hashlib.sha256(page + orjson.dumps([sample_view(), FullHistory().charts(), list(map(list, ROWS))]))
        .hexdigest()
        .encode()
    )
    if PICTURE.exists() and PICTURE.read_bytes().endswith(mark):
        return
    async with sample_page(sample_view()) as address:
        await tab.resize(1000, 1072)
        await tab.open(f"http://{address}/")
        await tab.until("document.querySelector('#rows table') !== null")
        await tab.run("document.fonts.ready.then(() => 1)")
        await tab.until("document.getAnimations().length === 0")
        PICTURE.write_bytes(await tab.picture() + mark)  # readers of PNG stop at its last chunk
    pytest.fail(f"the page has changed: look at the new {PICTURE.relative_to(ROOT)}, and keep it")
