"""Unmodified programs through the commands `proxy --to` and `serve --http`, and the metrics of both."""

import asyncio
import os
import random
import socket
import ssl
import sys
import zipfile
from contextlib import asynccontextmanager
from io import BytesIO

import aiohttp
import boto3
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer, TestServer
from botocore.config import Config
from websockets.asyncio.client import connect
from websockets.asyncio.server import serve as serve_websocket

from rmb_peer.embedded.seaweed import ACCESS_KEY
from rmb_peer.protocol.names import HTTP_SCHEMA
from rmb_peer.protocol.tls_pins import pin_of_certificate
from tests.support.browser import browser, needs_chromium
from tests.support.certificates import issue
from tests.support.programs import Program, running
from tests.support.s3 import s3_server
from tests.support.scripted_http import rejecting_server, scripted_http, sends
from tests.support.shared_network import shared_network

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

shared = shared_network((), ("--name", "lisbon"))


@asynccontextmanager
async def tunnel(network, *serve_words):
    """Yield the proxy's port, and both programs."""
    here, there = network.sites
    serve = Program("rmb_peer", "serve", "app", "-r", there.store.url, "--metrics", "0", *serve_words)
    flags = ("--listen", "0", "--to", "lisbon/app", "--metrics", "0")
    proxy = Program("rmb_peer", "proxy", "-r", here.store.url, *flags)
    async with running(serve), running(proxy):
        await serve.event("serving")
        yield int((await proxy.event("listening"))["address"].rpartition(":")[2]), serve, proxy


async def metrics_of(program):
    async with aiohttp.request("GET", f"http://{(await program.event('serving metrics'))['address']}/metrics") as got:
        return set((await got.text()).splitlines())


def page(body, content_type):
    return sends(
        f"HTTP/1.1 200 OK\r\nContent-Type: {content_type}\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body
    )


def has_ipv6():
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


@pytest.mark.release
async def test_pip_installs_from_an_index_with_absolute_paths(shared, tmp_path):
    wheel, path = BytesIO(), "/packages/stock-1-py3-none-any.whl"
    with zipfile.ZipFile(wheel, "w") as files:
        files.writestr("stock.py", "COUNT = 17\n")
        files.writestr("stock-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: stock\nVersion: 1\n")
        files.writestr("stock-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        files.writestr("stock-1.dist-info/RECORD", "")
    async with scripted_http() as index, tunnel(shared, "--http", index.url) as (port, serve, proxy):
        index.scripts = [
            page(f'<a href="{path}">1</a>'.encode(), "text/html"),
            page(wheel.getvalue(), "application/zip"),
        ]
        pip = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "pip", "install", "-q", "--no-cache-dir", "--disable-pip-version-check", "--target",
            tmp_path, "--index-url", f"http://127.0.0.1:{port}/simple/", "stock", env={"PIP_CONFIG_FILE": "/dev/null"},
        )  # fmt: skip
        assert await pip.wait() == 0
        assert {'serve_responses_total{code="200"} 2', "serve_requests_total 2"} <= await metrics_of(serve)
        assert 'proxy_responses_total{code="200"} 2' in await metrics_of(proxy)
    assert [request.split()[1].decode() for request in index.requests] == ["/simple/stock/", path]
    assert (tmp_path / "stock.py").read_text() == "COUNT = 17\n"


@pytest.mark.release
async def test_signed_s3_requests_and_a_multipart_upload_are_accepted_with_the_host_of_the_caller(shared, tmp_path):
    def store_and_read(port, secret_key):
        client = boto3.client(
            "s3", endpoint_url=f"http://127.0.0.1:{port}", aws_access_key_id=ACCESS_KEY, region_name="us-east-1",
            aws_secret_access_key=secret_key, config=Config(proxies={}),
        )  # fmt: skip
        client.create_bucket(Bucket="stock")
        client.put_object(Bucket="stock", Key="50%15 ü.txt", Body=b"text")
        (listed,) = client.list_objects_v2(Bucket="stock")["Contents"]
        large = random.Random(1).randbytes(20 * 2**20)
        client.upload_fileobj(BytesIO(large), "stock", "large")
        stored = client.get_object(Bucket="stock", Key="large")
        assert stored["ETag"].endswith('-3"') and stored["Body"].read() == large
        return client.get_object(Bucket="stock", Key=listed["Key"])["Body"].read()

    async with s3_server(tmp_path) as s3, tunnel(shared, "--http", s3.url, "--host", "caller") as (port, *_):
        assert await asyncio.to_thread(store_and_read, port, s3.secret_key) == b"text"


async def git(folder, *words, **options):
    settings = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1", **options.pop("env", {})}
    flags = ("-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "core.compression=0")
    return await asyncio.create_subprocess_exec("git", "-C", folder, *flags, *words, env=settings, **options)


@pytest.mark.release
@pytest.mark.parametrize("megabytes", [20, pytest.param(100, marks=pytest.mark.long_simulation)])
async def test_git_pushes_and_clones(shared, tmp_path, megabytes):
    async def backend(request):
        variables = {
            "GIT_PROJECT_ROOT": str(tmp_path), "GIT_HTTP_EXPORT_ALL": "1", "REMOTE_USER": "test",
            "REQUEST_METHOD": request.method, "PATH_INFO": request.path, "QUERY_STRING": request.query_string,
            "CONTENT_TYPE": request.content_type,
        }  # fmt: skip
        process = await git(tmp_path, "http-backend", env=variables, stdin=-1, stdout=-1)
        head, _, body = (await process.communicate(await request.content.read()))[0].partition(b"\r\n\r\n")
        return web.Response(body=body, headers=[line.split(": ", 1) for line in head.decode().splitlines()])

    data = random.Random(1).randbytes(megabytes * 10**6)
    (tmp_path / "work").mkdir()
    (tmp_path / "work/data").write_bytes(data)
    async with RawTestServer(backend) as server, tunnel(shared, "--http", str(server.make_url(""))) as (port, _, proxy):
        url = f"http://127.0.0.1:{port}/stock.git"
        for line in (
            "init -q --bare -b main stock.git", "init -q -b main work", "-C work add data", "-C work commit -qm data",
            f"-C work push -q {url} main", f"clone -q {url} copy",
        ):  # fmt: skip
            assert await (await git(tmp_path, *line.split())).wait() == 0, line
        sizes = [line.split()[1] for line in await metrics_of(proxy) if line.startswith("rmb_connection_bytes_total")]
    assert (tmp_path / "copy/data").read_bytes() == data
    assert len(sizes) == 2 and all(float(size) > 0.9 * len(data) for size in sizes)


@pytest.mark.ci_rows("https")
@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_a_websocket_echoes(shared, tmp_path, scheme):
    async def echo(websocket):
        async for message in websocket:
            await websocket.send(message)

    tls, pin = None, ()
    if scheme == "https":
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(*issue(1).write(tmp_path))
        pin = "--pin", pin_of_certificate(ssl.PEM_cert_to_DER_cert(issue(1).certificate.decode()))
    async with serve_websocket(echo, "127.0.0.1", 0, max_size=None, ssl=tls) as server:
        url = f"{scheme}://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with tunnel(shared, "--http", url, *pin) as (port, serve, proxy):
            async with connect(f"ws://127.0.0.1:{port}/", max_size=None, compression=None, proxy=None) as client:
                for message in ("text", bytes(5_000_000)):
                    await client.send(message)
                    assert await client.recv() == message
                assert "rmb_connections 1" in await metrics_of(serve)
            assert client.close_code == 1000
    assert "Traceback" not in repr((serve.events, proxy.events))


LOGIN_PAGE = '<form method="post" action="/login"><input name="password"></form>'
HOME_PAGE = "<script>new WebSocket(`ws://${location.host}/news`).onmessage = e => document.title = e.data</script>"


@pytest.mark.release
@needs_chromium
async def test_chromium_logs_in_with_a_form_and_opens_a_websocket(shared, tmp_path):
    """Like web frameworks, the application compares `Origin` with `Host`, and redirects to an absolute URL."""

    def check(request, is_known):
        if not is_known or request.headers["Origin"] != f"http://{request.host}":
            raise web.HTTPForbidden

    async def home(request):
        return web.Response(text=HOME_PAGE if request.cookies else LOGIN_PAGE, content_type="text/html")

    async def login(request):
        check(request, (await request.post())["password"] == "pão & 1")
        response = web.Response(status=303, headers={"Location": f"http://{request.host}/"})
        response.set_cookie("user", "ana", httponly=True, samesite="Strict")
        return response

    async def news(request):
        check(request, "user" in request.cookies)
        await (websocket := web.WebSocketResponse()).prepare(request)
        await websocket.send_str(f"hello {request.cookies['user']}")
        await websocket.close()
        return websocket

    app = web.Application()
    app.add_routes([web.get("/", home), web.post("/login", login), web.get("/news", news)])
    async with (
        TestServer(app) as server,
        tunnel(shared, "--http", str(server.make_url(""))) as (port, *_),
        browser(tmp_path) as tab,
    ):
        await tab.open(url := f"http://localhost:{port}/")
        await tab.click("input")
        await tab.type("pão & 1")
        await tab.press("Enter", "\r")
        await tab.until("document.title === 'hello ana'")
        assert await tab.run("location.href") == url


async def test_an_early_response_to_an_upload_arrives(shared):
    """The programs have another event loop than the tests of their classes."""
    with rejecting_server(10) as url:
        async with tunnel(shared, "--http", url) as (port, *_):
            for _ in range(10):
                reader, writer = await asyncio.open_connection("127.0.0.1", port)
                writer.write(
                    b"PUT /x HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000000000\r\n\r\n" + bytes(3_000_000)
                )
                line = await reader.readline()
                writer.transport.abort()
                assert line.startswith(b"HTTP/1.1 401")


async def test_a_proxy_runs_no_ordinary_program(shared, tmp_path):
    async with tunnel(shared, "--", "touch", str(tmp_path / "ran")) as (port, _, _):
        for method, body in (("GET", None), ("PUT", bytes(900_000))):  # an upload first tries a connection
            async with aiohttp.request(method, f"http://127.0.0.1:{port}/", data=body) as got:
                assert got.status == 400 and "not an HTTP service" in await got.text()
    assert not (tmp_path / "ran").exists()


async def test_errors_are_counted_and_a_port_alone_includes_ipv6(shared):
    async with tunnel(shared, "--schema", HTTP_SCHEMA, "--", "sh", "-c", "exit 3") as (port, serve, proxy):
        async with aiohttp.request("GET", f"http://{'[::1]' if has_ipv6() else '127.0.0.1'}:{port}/") as got:
            assert got.status == 502
        assert {'serve_errors_total{code="3"} 1', "serve_requests_running 0"} <= await metrics_of(serve)
        assert {'proxy_errors_total{code="502"} 1', "proxy_requests_running 0"} <= await metrics_of(proxy)


@pytest.mark.ci_rows("words0")
@pytest.mark.parametrize("words", [("proxy", "--listen", "0"), ("serve", "app", "--http", "http://localhost")])
async def test_a_metrics_port_that_is_in_use_ends_the_program(shared, words):
    with socket.create_server(("127.0.0.1", 0)) as holder:
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "rmb_peer", *words, "-r", shared.sites[0].store.url, "--metrics",
            str(holder.getsockname()[1]), stderr=asyncio.subprocess.PIPE,
        )  # fmt: skip
        _, errors = await process.communicate()
    assert process.returncode == 1 and b"address with --metrics" in errors and b"Traceback" not in errors
