"""Records what `proxy` and `serve --http` of a release do with a fixed list of requests.

python -m tests.support.http_recorder RELEASE_VENV/bin/python > tests/http/recorded/VERSION.json
"""

import asyncio
import json
import os
import sys
import tempfile
from pathlib import Path

import aiohttp

from rmb_peer.sdk.client import Client
from rmb_peer.sdk.errors import CallError
from tests.support.programs import Network, Program, network, running
from tests.support.scripted_http import scripted_http, sends

SITES = ((), ("--name", "lisbon"))

_HEADERS = {
    "X-HTTP-Method-Override": "DELETE", "Remote-User": "admin", "X-Auth-Request-Email": "a@example.org",
    "X-Override-URL": "/other", "True-Client-IP": "192.0.2.1", "X-Forwarded-For": "192.0.2.1",
    "X-Original-URL": "/other", "Authorization": "Bearer abc", "Cookie": "a=1", "Destination": "/api/b",
}  # fmt: skip

_EXCHANGES = {
    "query": ("GET", "/a%20b?x=1&x=%2F", {}, "200 OK"),
    "error": ("PUT", "/a", {}, "500 Internal Server Error"),
    "no slash": ("GET", "", {}, "200 OK"),
    "no slash, query": ("GET", "?x=1", {}, "200 OK"),
    "slash": ("GET", "/", {}, "200 OK"),
    "redirect inside": ("POST", "/a", {}, "303 See Other\r\nLocation: /api/b"),
    "redirect to a path outside": ("POST", "/a", {}, "303 See Other\r\nLocation: /done"),
    "redirect to a URL outside": ("POST", "/a", {}, "303 See Other\r\nLocation: http://SERVICE/done"),
    "created outside": ("POST", "/a", {}, "201 Created\r\nLocation: /b"),
    **{name: ("POST", "/a", {name: value}, "200 OK") for name, value in _HEADERS.items()},
}
"""The client's method, path and headers, and the start of the service's response."""


async def record(sites: Network, *serve_flags: str) -> dict[str, dict[str, object]]:
    """Return what the service and the client have received in each exchange."""
    here, there = sites.sites
    result: dict[str, dict[str, object]] = {}
    skipped = ("Accept", "Accept-Encoding", "Content-Type", "User-Agent")
    async with scripted_http() as server, aiohttp.ClientSession(skip_auto_headers=skipped) as http:
        address = f"127.0.0.1:{server.port}"

        def expect(head: str, body: str) -> None:
            text = f"HTTP/1.1 {head}\r\nContent-Type: text/plain\r\nContent-Length: {len(body)}\r\n\r\n{body}"
            server.requests, server.scripts = [], [sends(text.replace("SERVICE", address).encode())]

        def note(name: str, *client: object) -> None:
            service = [one.decode().replace(f"Source: {here.twin}", "Source: CALLER") for one in server.requests]
            result[name] = json.loads(json.dumps({"service": service, "client": client}).replace(address, "SERVICE"))

        flags = ("--http", f"{server.url}/api", "--output-max", "1000", *serve_flags)
        serve = Program("rmb_peer", "serve", "web", "-r", there.store.url, *flags)
        proxy = Program("rmb_peer", "proxy", "-r", here.store.url, "--listen", "0")
        async with running(serve), running(proxy), Client(here.store.url) as client:
            await serve.event("serving")
            url = f"http://{(await proxy.event('listening'))['address']}/lisbon/web"
            for name, (method, path, headers, head) in _EXCHANGES.items():
                expect(head, "ok")
                data = None if method == "GET" else b"a=1"
                async with http.request(method, url + path, headers=headers, data=data, allow_redirects=False) as got:
                    body = got.headers.get("X-Rmb-Error") or await got.text()
                    note(name, got.status, got.headers.get("Location"), body)
            expect("200 OK", "x" * 2000)
            try:
                await client.call("lisbon", "web", {"method": "GET", "target": "/large"})
            except CallError as error:
                note("needs a stream", error.code)
    return result


async def _main() -> None:
    sys.executable = sys.argv[1]  # which `Program` starts
    os.environ.pop("PYTHONPATH", None)
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)  # or the programs would import this checkout
        async with network(Path(folder), *SITES) as sites:
            lines = [f"{json.dumps(name)}: {json.dumps(one)}" for name, one in (await record(sites)).items()]
    sys.stdout.write("{\n" + ",\n".join(lines) + "\n}\n")


if __name__ == "__main__":
    asyncio.run(_main())
