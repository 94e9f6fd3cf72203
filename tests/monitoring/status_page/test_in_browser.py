"""The status page in a real browser: mouse, keyboard, narrow windows, and texts that a stranger chose.

The picture in the manual is made here. Its file says from which page and data; when these have changed, the test makes
a new picture and fails once, so that somebody looks at it.
"""

import hashlib
from collections.abc import AsyncIterator
from importlib.resources import files
from pathlib import Path

import orjson
import pytest
import pytest_asyncio

from tests.monitoring.status_page.sample import TRICK, FullHistory, relay_that_waits, sample_page, sample_view
from tests.support.browser import Tab, browser, needs_chromium
from tests.support.processes import ROOT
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
        await tab.until("document.querySelector('td a') !== null")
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
        await tab.run("void (window.first = document.querySelector('td button'))")
        await tab.until("!first.isConnected")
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
        await tab.until("document.querySelector('table') !== null")
        assert await tab.run("document.documentElement.scrollWidth") <= width
        assert await tab.run("document.querySelector('#ask button').getBoundingClientRect().height") >= 44


@pytest.mark.parametrize(("width", "has_clipboard_api"), [(1280, True), (390, False)])
async def test_the_first_screen_has_the_remedy(tab: Tab, width: int, has_clipboard_api: bool) -> None:
    """The waking problem is first and red, its command can be copied also over plain HTTP, and no id or time wraps."""
    command = "rmb-peer dead retry --all --site lisbon --ending undelivered,untaken,failed,interrupted,unconfirmed"
    command += " --unacknowledged --until 1799999400000-0"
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


@pytest.mark.release
async def test_the_picture_in_the_manual(tab: Tab) -> None:
    """It shows today's page."""
    names = ("page.html", "page.css", "page.js")
    page = b"".join(files("rmb_peer.monitoring.status_page").joinpath(name).read_bytes() for name in names)
    mark = hashlib.sha256(page + orjson.dumps([sample_view(), FullHistory().charts()])).hexdigest().encode()
    if PICTURE.exists() and PICTURE.read_bytes().endswith(mark):
        return
    async with sample_page(sample_view()) as address:
        await tab.resize(1000, 880)
        await tab.open(f"http://{address}/")
        await tab.until("document.querySelector('table') !== null")
        await tab.run("document.fonts.ready.then(() => 1)")
        await tab.until("document.getAnimations().length === 0")
        PICTURE.write_bytes(await tab.picture() + mark)  # readers of PNG stop at its last chunk
    pytest.fail(f"the page has changed: look at the new {PICTURE.relative_to(ROOT)}, and keep it")
