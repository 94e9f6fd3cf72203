"""The proxy with curl, Chromium and WebDAV."""

import asyncio
import random
import re
import shutil
import socket
from pathlib import Path

import pytest

from rmb_peer.http.messages import SCHEMA, HttpResponse, encode_response
from rmb_peer.monitoring.status_page.access import read_token
from rmb_peer.sdk.payloads import Payload
from rmb_peer.sdk.service import Service
from tests.http.proxy.proxied import TOKEN, Events, background, offered, response
from tests.http.proxy.proxied import setup as setup
from tests.support.browser import browser, needs_chromium
from tests.support.programs import Program, running
from tests.support.scripted_http import scripted_http
from tests.support.shared_network import shared_network
from tests.support.slow_redis import slow_redis_is_no_outage as slow_redis_is_no_outage
from tests.support.waiting import PATIENCE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

shared = shared_network((), ("--allow", "*:web", "--allow", "*:raw"))


@pytest.mark.skipif(shutil.which("nginx") is None, reason="no nginx here: apt-get install nginx")
async def test_webdav_renames_only_inside_the_base_url(setup, tmp_path):
    (tmp_path / "public").mkdir()
    (tmp_path / "public/a").write_text("draft")
    (tmp_path / "home").write_text("home")
    temporary = "".join(f"{kind}_temp_path tmp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    holder = setup.stack.enter_context(socket.socket())  # reserves the port, and does not listen
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    address = f"127.0.0.1:{holder.getsockname()[1]}"
    (tmp_path / "conf").write_text(
        "daemon off; master_process off; pid pid; error_log stderr; events {}"
        f"http {{ access_log off; {temporary} server {{ listen {address}; root .; dav_methods MOVE; }} }}"
    )
    nginx = await asyncio.create_subprocess_exec("nginx", "-p", tmp_path, "-c", "conf")
    setup.stack.push_async_callback(nginx.wait)
    setup.stack.callback(nginx.kill)
    await until((tmp_path / "pid").exists)
    await setup.start()
    url = await setup.offer_http(f"http://{address}/public")
    host = f"raw.{setup.twin}.localhost:{setup.port}"
    for source, headers, status in [
        (f"{url}/a", {"Destination": "/home"}, 204),
        (f"{url}/home", {"Destination": f"{url}/b"}, 204),
        (f"{setup.root}/b", {"Destination": f"http://{host}/c", "Host": host}, 204),
        (f"{url}/c", {"Destination": f"{url}/%2e%2e/home"}, 400),
        (f"{url}/c", {"Destination": f"http://{address}/home"}, 400),
        (f"{url}/c", {"Destination": "/d", "If": "</home"}, 400),
    ]:
        assert (await setup.fetch("MOVE", source, headers=headers))[0] == status, headers
        assert (tmp_path / "home").read_text() == "home"
    assert (tmp_path / "public/c").read_text() == "draft"


async def curl(*words):
    process = await asyncio.create_subprocess_exec("curl", "-qs", "--noproxy", "*", *words, stdout=-1)
    return (await process.communicate())[0], process.returncode


@pytest.mark.skipif(shutil.which("curl") is None, reason="no curl here: apt-get install curl")
async def test_the_command_with_curl_and_a_token(setup, tmp_path):
    (tmp_path / "token").write_text(TOKEN + "\n")
    flags = ("--listen", "0", "--token-file", str(tmp_path / "token"), "-r", setup.network.sites[0].store.url, "-dd")
    large = random.Random(1).randbytes(3_000_000)
    setup.server.scripts = [response(large)]
    async with running(Program("rmb_peer", "proxy", *flags)) as proxy:
        url = f"{(await proxy.event('listening'))['address']}/{setup.twin}/web/"
        assert b"401 Unauthorized" in (await curl("-i", url))[0]
        assert await curl("-u", f":{TOKEN}", url) == (large, 0)
        assert await curl("--http2", "-d", "form", "-H", f"X-Rmb-Token: {TOKEN}", "-u", "a:b", url) == (b"ok", 0)
        assert b"X-Rmb-Error: proxy" in (await curl("-i", "-H", f"X-Rmb-Token : {TOKEN}", url))[0]
    first, second = setup.server.requests
    assert b"Authorization" not in first and b"Authorization: Basic YTpi" in second and second.endswith(b"form")
    assert TOKEN not in repr((first, second, proxy.events)) and "Traceback" not in repr(proxy.events)
    assert await proxy.ended() == 0


@pytest.mark.skipif(not (shutil.which("curl") and shutil.which("openssl")), reason="apt-get install curl openssl")
async def test_the_token_commands_of_the_manual(setup, tmp_path):
    """The token is accepted, and does not follow a redirect to another host."""

    async def shell(line):
        process = await asyncio.create_subprocess_shell(f"export no_proxy='*'; {line}", cwd=tmp_path, stdout=-1)
        return (await process.communicate())[0]

    manual = (Path(__file__).parents[3] / "docs/guides/http.md").read_text()
    create, call = (re.search(rf"^{start}.*proxy\.token.*", manual, re.M)[0] for start in (r"\(umask", "curl"))
    await shell(create)
    await setup.start(read_token(tmp_path / "proxy.token"))
    async with scripted_http() as other:
        setup.server.scripts = [response(status="302 Found", headers=f"Location: http://localhost:{other.port}/\r\n")]
        assert await shell(call.replace("proxy.example.com:7000/lisbon/stock", setup.url) + " -sL") == b"ok"
    token = (tmp_path / "proxy.token").read_bytes().strip()
    assert [token in request for request in (*setup.server.requests, *other.requests)] == [False, False]


@needs_chromium
async def test_a_browser_keeps_sites_apart(setup, tmp_path):
    await setup.start()
    other = await setup.stack.enter_async_context(offered(setup.network.sites[0]))
    here, there = (f"http://web.{site.twin}.localhost:{setup.port}/" for site in reversed(setup.network.sites))
    there_by_path = f"{setup.root}/{setup.network.sites[0].twin}/web/"

    def page(cookie):
        headers = f"Content-Type: text/html\r\nSet-Cookie: {cookie}; Domain=localhost\r\n"
        return response(b'<link rel="icon" href="data:,"><script>document.title = "ran"</script>', headers=headers)

    setup.server.scripts = [response(status="302 Found", headers="Location: /home\r\n"), page("mine=1"), Events()]
    other.scripts = [page("theirs=1")] * 3  # the browser may also request an icon for the proxy's error page

    def visits():
        return [request for request in other.requests if not request.startswith(b"GET /favicon.ico ")]

    async with browser(tmp_path) as tab:
        await tab.open(there)
        await tab.do("Page.navigate", url=setup.url)
        await tab.until(f"location.href === '{here}home' && document.title === 'ran'")
        listen = "new Promise(done => new EventSource('/e').onmessage = e => { e.target.close(); done(e.data) })"
        assert await tab.run(listen) == "1"
        assert await tab.run("fetch('/form', {method: 'POST', body: 'x'}).then(r => r.text())") == "ok"
        assert b"Cookie: mine=1\r\n" in setup.server.requests[-1]

        await tab.run("document.cookie = 'planted=1; Domain=localhost'")
        for url in (there, there_by_path):
            assert await tab.run(f"fetch('{url}', {{credentials: 'include'}}).catch(() => 'blocked')") == "blocked"
            await tab.run(f"fetch('{url}', {{mode: 'no-cors', referrerPolicy: 'no-referrer'}})")
            await tab.run(f"fetch('{url}', {{mode: 'no-cors', method: 'POST'}})")
        await tab.run(f"location = '{there}link'")
        await tab.until("document.body?.innerText.includes('Another web page')")
        assert len(visits()) == 1

        await tab.open(there)
        assert b"Cookie: theirs=1\r\n" in visits()[1]


@pytest.mark.release
@needs_chromium
async def test_a_page_in_the_shared_origin_is_passive(setup, tmp_path):
    await setup.start(TOKEN)
    page = b'<p>text<img src="x"><script>document.title = "ran"</script>'
    headers = (("Content-Type", "text/html"), ("Set-Cookie", "a=1"))
    seen = []

    async def handler(request):
        seen.append(request.payload)
        return Payload(encode_response(HttpResponse(200, headers, page)), SCHEMA)

    service = Service(setup.network.sites[0].store.url)
    service.add("NoHostName", handler, accepts_http=True)
    async with background(service.serve(), service.stop), browser(tmp_path) as tab:
        url = f"http://me:{TOKEN}@127.0.0.1:{setup.port}/{setup.network.sites[0].twin}/NoHostName/"
        await tab.do("Page.navigate", url=url)
        await tab.until("document.readyState === 'complete' && document.body?.innerText === 'text'")
        assert await tab.run("[document.title, origin]") == ["", "null"]
        assert (await tab.do("Network.getCookies"))["cookies"] == []
    assert len(seen) == 1 and b"Authorization" not in seen[0]


@pytest.mark.skipif(shutil.which("curl") is None, reason="no curl here: apt-get install curl")
async def test_curl_returns_a_host_cookie_in_the_path_form(setup):
    await setup.start()
    setup.server.scripts = [response(headers="Set-Cookie: __Host-id=1; Secure; Path=/\r\n")]
    url = setup.url.replace("127.0.0.1", "localhost") + "/"
    await curl("-4", "-b", "", url, url)
    assert b"\r\nCookie: __Host-id=1\r\n" in setup.server.requests[1]


@pytest.mark.release
async def test_the_command_tells_a_half_close_from_a_disconnect(setup):
    """The command may run on uvloop, whose transports differ."""
    cancelled = asyncio.Event()

    async def disconnect(service_reader, _):
        writer.close()
        await service_reader.read()
        cancelled.set()

    setup.server.scripts = [response(b"ok"), disconnect]
    async with running(Program("rmb_peer", "proxy", "--listen", "0", "-r", setup.network.sites[0].store.url)) as proxy:
        setup.port = int((await proxy.event("listening"))["address"].rpartition(":")[2])
        reader, writer = await setup.connect("LIST")
        writer.write_eof()
        assert re.fullmatch(rb"HTTP/1\.1 200 .*\r\n\r\nok", await reader.read(), re.S)
        _, writer = await setup.connect("GET")
        await asyncio.wait_for(cancelled.wait(), PATIENCE_S)
    assert "Traceback" not in repr(proxy.events)
