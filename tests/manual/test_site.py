"""The manual builds as a site without a warning, has the structure of its pages, and works in a browser.

The screenshots stay in pytest's temporary directory.
"""

import re
import shutil
import subprocess
import sys
from collections import Counter
from importlib.util import find_spec

import pytest
import pytest_asyncio
from aiohttp import web
from aiohttp.test_utils import TestServer as Server
from markdown_it import MarkdownIt

from tests.manual.examples import PAGES
from tests.support.browser import browser, needs_chromium
from tests.support.lean_processes import download_environment
from tests.support.processes import ROOT
from tests.test_python_api import listed

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]
in_the_browser = pytest.mark.asyncio(loop_scope="module")

LIBRARIES = sorted(str(path.relative_to(ROOT)) for path in ROOT.glob("clients/*/README.md"))
TEXTS = {page: (ROOT / page).read_text(encoding="utf-8") for page in (*PAGES, *LIBRARIES)}

WATCH = """
window.blocked = [];
document.addEventListener("securitypolicyviolation", event => blocked.push(event.blockedURI));
const attach = Element.prototype.attachShadow;
Element.prototype.attachShadow = function () { return attach.call(this, {mode: "open"}) };
"""
"""Records requests to other hosts, and opens the shadow roots in which the theme draws diagrams."""


def address(page):
    return page.replace("README.md", "index.md").removesuffix(".md") + ".html"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    if not (find_spec("mkdocs") and shutil.which("npm")):
        pytest.skip("needs the extra docs, and npm")
    directory = tmp_path_factory.mktemp("site")
    command = [sys.executable, "-m", "mkdocs", "build", "--strict", "--site-dir", directory]
    subprocess.run(command, cwd=ROOT, env=download_environment(), check=True)
    return directory


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def visit(site, tmp_path_factory):
    async def forbid_other_hosts(_, response):
        response.headers["Content-Security-Policy"] = "default-src 'self' data: 'unsafe-inline' 'unsafe-eval'"

    app = web.Application()
    app.router.add_static("/manual", site)
    app.on_response_prepare.append(forbid_other_hosts)
    async with Server(app) as server, browser(tmp_path_factory.mktemp("profile")) as tab:
        await tab.do("Page.addScriptToEvaluateOnNewDocument", source=WATCH)
        await tab.resize(1400, 1000)

        async def visit(page):
            await tab.open(str(server.make_url(f"/manual/{address(page)}")))
            return tab

        yield visit


def blocks(html):
    return Counter(re.findall(r"<(ol|ul|li|table|td|pre|h[1-4])[ >]", html))


@pytest.mark.parametrize("page", TEXTS)
def test_a_page_has_the_lists_and_tables_that_github_shows(site, page):
    html = (site / address(page)).read_text(encoding="utf-8")
    article = re.search(r'(?s)<article.*?(?=<h2 id="signatures">.*doc-object|</article>)', html)[0]
    assert blocks(article) == blocks(MarkdownIt().enable("table").render(TEXTS[page]))
    assert re.findall(r'(?:src|<link[^>]* href)="(?:\w+:)?//[^"]*', html) == []


def test_the_navigation_has_every_page(site):
    navigation = (site / "index.html").read_text(encoding="utf-8").partition("<article")[0]
    assert [page for page in TEXTS if f'href="{address(page)}"' not in navigation] == []


def test_the_python_api_has_its_signatures(site):
    html = (site / "docs/reference/python-api.html").read_text(encoding="utf-8")
    assert [name for name in listed() if f'id="{name.replace(":", ".")}"' not in html] == []
    signature = re.search(r'(?s)id="rmb_peer.sdk.Client.send".*?</pre>', html)[0]
    assert "keep_s" in signature


@needs_chromium
@in_the_browser
@pytest.mark.parametrize(
    ("words", "page"),
    [("durable_failed", "docs/reference/problems.md"), ("composer", "clients/php/README.md")],
)
async def test_the_search_finds_a_page(visit, words, page, tmp_path):
    tab = await visit("docs/glossary.md")
    await tab.click(".md-search__input")
    await tab.type(words)
    await tab.press("End")
    await tab.until(f"!!document.querySelector('.md-search-result__link[href*=\"{address(page)}\"]')")
    (tmp_path / "search.png").write_bytes(await tab.picture())
    assert await tab.run("blocked") == []


@needs_chromium
@in_the_browser
@pytest.mark.parametrize("page", [page for page, text in TEXTS.items() if "```mermaid" in text])
async def test_the_diagrams_are_drawn(visit, page, tmp_path):
    tab = await visit(page)
    drawn = "[...document.querySelectorAll('.mermaid')].filter(one => one.shadowRoot?.querySelector('svg marker'))"
    await tab.until(f"{drawn}.length === {TEXTS[page].count('```mermaid')}")
    await tab.run(f"{drawn}[0].scrollIntoView({{block: 'center'}})")
    (tmp_path / "diagram.png").write_bytes(await tab.picture())
    assert await tab.run("blocked") == []
