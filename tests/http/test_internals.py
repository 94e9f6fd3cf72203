"""What `serve --http` and `proxy` replace in aiohttp, and how they work with a version that lacks it."""

import re
import shutil
from contextlib import AsyncExitStack
from pathlib import Path

import aiohttp
import pytest
from aiohttp import http_writer, web
from aiohttp.client_proto import ResponseHandler
from aiohttp.http_parser import HttpRequestParserPy
from multidict import CIMultiDict

from rmb_peer.http import header_bytes, internals
from rmb_peer.http.connection_pools import _handler_fits
from rmb_peer.http.proxy.connections import Connections
from rmb_peer.http.raw_io import can_tunnel
from rmb_peer.http.sized_reads import ReadBudget
from tests.support.ports import server_port
from tests.support.programs import Program, running
from tests.support.scripted_http import scripted_http
from tests.support.shared_network import shared_network

shared = shared_network((), ())

PRIVATE = "_factory _parser _payload _prepare_headers _request_count _serialize_headers _upgraded HttpRequestParserPy"


def outcome(serialize, headers):
    try:
        return serialize("GET / HTTP/1.1", CIMultiDict(headers))
    except ValueError as error:
        return type(error)


@pytest.mark.parametrize("header", [("A", "é"), ("Ä", "é"), ("A", "\udce9"), ("A", "é\r\nB: 1")])
def test_the_headers_of_other_users_of_aiohttp_are_written_as_before(header):
    header_bytes.keep_header_bytes()
    assert outcome(http_writer._serialize_headers, [header]) == outcome(header_bytes._AS_UTF8, [header])


@pytest.mark.parametrize("header", [("B", "\udce9\r\nC: 1"), ("B", "\udce9\n"), ("B\r\nC", "1"), ("B", "\r")])
def test_line_ends_are_still_rejected(header):
    header_bytes.keep_header_bytes()
    headers = header_bytes.as_received([("A", "\udce9"), ("Ä", "é"), header])
    assert outcome(http_writer._serialize_headers, headers[:2]).endswith(b"A: \xe9\r\n" + "Ä: é\r\n\r\n".encode())
    assert outcome(http_writer._serialize_headers, headers) is ValueError


@pytest.mark.parametrize(
    ("owner", "name"),
    [
        (None, None),
        (ResponseHandler, "set_parser"),
        (ResponseHandler, "feed_data"),
        (web.RequestHandler, "set_parser"),
        (web.RequestHandler, "finish_response"),
        (HttpRequestParserPy, "parse_headers"),
    ],
)
async def test_only_a_changed_signature_causes_a_warning(owner, name, monkeypatch, request, caplog):
    for cached in (internals.takes, internals._override_fits, internals._warn):
        cached.cache_clear()
        request.addfinalizer(cached.cache_clear)
    if owner is not None:
        monkeypatch.setattr(owner, name, lambda self, first, *, further: None)
    assert can_tunnel() is (name != "set_parser")
    assert _handler_fits(ReadBudget()) is (name != "feed_data")
    assert (Connections(None, 1, 1)()._requests is None) is (name == "parse_headers")
    assert caplog.text.count("with this version of aiohttp") == (owner is not None)


@pytest.mark.slow
@pytest.mark.asyncio(loop_scope="module")
async def test_both_programs_work_and_warn_once_if_aiohttp_has_renamed_its_private_names(shared, tmp_path):
    copy = shutil.copytree(
        Path(aiohttp.__file__).parent, tmp_path / "aiohttp", ignore=shutil.ignore_patterns("*.so", "__pycache__")
    )
    for file in copy.rglob("*.py"):
        file.write_text(re.sub(rf"\b({PRIVATE.replace(' ', '|')})\b", r"\1_2", file.read_text()))
    caller, site = shared.sites
    port, body = server_port(), bytes(300_000)
    async with AsyncExitStack() as stack:
        server = await stack.enter_async_context(scripted_http())
        programs = [
            Program("rmb_peer", *words, "--redis", url, "--log-format", "json", env={"PYTHONPATH": str(tmp_path)})
            for url, words in (
                (site.store.url, ("serve", "app", "--http", server.url)),
                (caller.store.url, ("proxy", "--listen", str(port))),
            )
        ]
        for program in programs:
            await stack.enter_async_context(running(program))
        await programs[1].event("listening")
        http = await stack.enter_async_context(aiohttp.ClientSession())
        for _ in range(2):
            async with http.put(f"http://127.0.0.1:{port}/{site.twin}/app/x", data=body, headers={"A": "é"}) as got:
                assert await got.read() == b"ok"
            assert server.requests[-1].endswith(body) and "A: é".encode() in server.requests[-1]
    for program in programs:
        (warning,) = (
            line for line in program.events if "no rule denies" not in str(line) and line.get("level") != "info"
        )
        assert "aiohttp" in warning["event"]
