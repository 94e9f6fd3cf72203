"""Imports are most of a start's processor time and of idle memory, so programs load only what they use."""

import asyncio
import sys
from dataclasses import replace

import pytest

from rmb_peer.store.address import StoreAddress
from rmb_peer.store.library import open_redis
from tests.support.gateway_script import response, scripted_gateway
from tests.support.ports import CLOSED
from tests.support.publications import confirm, take_publications

HEAVY = {"aiohttp", "cryptography.hazmat", "google.protobuf", "rmb_peer.store.watch", "rmb_peer.embedded.server"}


async def run(code):
    """Run code in a new interpreter. Return its output, and the modules that it has loaded."""
    script = f"import sys\n{code}\nprint('modules:', *sys.modules)"
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", script, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
    )
    output, _, modules = (await process.communicate())[0].decode().partition("modules:")
    assert process.returncode == 0, output
    return output, set(modules.split())


async def command(*words):
    return await run(f"from rmb_peer.cli import main; sys.argv[1:] = {list(words)}; main()")


@pytest.mark.release
@pytest.mark.parametrize("login", ["", "default:secret@"])
async def test_a_call_needs_no_redis_library(redis_url, redis, login):
    async with scripted_gateway(redis, lambda request: [response(request, source="7")]):
        output, modules = await command("call", "7", "echo", "hello", "-r", redis_url.replace("//", f"//{login}"))
    assert (output, modules & {"redis", *HEAVY}) == ("hello\n", set())


@pytest.mark.slow
async def test_a_publication_needs_no_redis_library(redis_url, redis):
    saying = asyncio.create_task(command("topic", "say", "news", "hello", "-r", redis_url))
    await confirm(redis, await take_publications(redis, 1))
    output, modules = await saying
    assert (output, modules & {"redis", *HEAVY}) == ("", set())


@pytest.mark.release
async def test_a_failed_call_loads_it_for_the_error():
    output, _ = await command("call", "7", "echo", "-r", f"redis://127.0.0.1:{CLOSED}")
    assert output.startswith("rmb-peer call: cannot use Redis at")


@pytest.mark.release
async def test_status(redis_url):
    output, modules = await command("status", "-r", redis_url)
    assert "not running" in output
    assert modules & {"rmb_peer.store.client", *HEAVY} == set()


@pytest.mark.release
@pytest.mark.parametrize(
    ("code", "unused"),
    [
        ("import rmb_peer.commands.shared.bridge_file, rmb_peer.registry.known_twins", "redis nats aiohttp"),
        (
            "import rmb_peer.connections.forwarder",
            "cryptography.hazmat rmb_peer.sdk.service rmb_peer.queues.leasing.janitor",
        ),
        (
            "import rmb_peer.px.commands.control, rmb_peer.px.cli as px; px.main(['send', 'missing.json', 'hello'])",
            "google.protobuf cryptography rmb_peer.px.node rmb_peer.px.core.member rmb_peer.px.storage.writer",
        ),
        ("import rmb_peer.inspection.search", "rmb_peer.registry.site_names"),
        ("from rmb_peer.embedded.valkey import _binary; _binary()", "valkey"),
    ],
)
async def test_other_programs(code, unused):
    assert (await run(code))[1] & set(unused.split()) == set()


@pytest.mark.parametrize("login", ["", ":secret@", "app-a.B_1:0-a.B_@"])
@pytest.mark.parametrize("url", ["unix:///run/a-b/valkey.sock", "redis://localhost:6379/0", "redis://127.0.0.1:1/12"])
def test_a_plain_local_url_means_the_same_as_in_the_library(url, login):
    url = url.replace("//", f"//{login}", 1)
    assert StoreAddress.of_local(url) == replace(StoreAddress.of(open_redis(url)), keep_alive=(), primary=None)


def test_other_urls_are_left_to_the_library():
    urls = """
        unix:///a%20b unix:///a?db=1 unix://localhost:1 redis:///a redis://localhost:1?replicas=1
        redis://a@localhost:1 redis://a:@localhost:1 redis://a%40:b@localhost:1
        redis://localhost:65536 redis://example.org:1 rediss://localhost:1 redis+sentinel://localhost:1/main
    """
    urls += " ".join(f"redis://a:b{special}41@localhost:1" for special in "%@:/?#[+\u00e9")
    assert [url for url in urls.split() if StoreAddress.of_local(url)] == []
