"""Behaviours of the connection to Redis, and of a library inside an application."""

import os
import re
import shlex
import signal
import sys
from tempfile import TemporaryDirectory
from urllib.parse import urlsplit

import pytest

from tests.clients.calling import failure
from tests.support.ipv6 import needs_ipv6
from tests.support.ports import CLOSED, server_port
from tests.support.waiting import until, until_slowly
from tests.workers.site import LEASE_S, kill


async def unconfirmed_push_is_not_repeated(bench):
    bench.lisbon.line.lose_reply_to = b"msgbus.system.local"
    bench.begin("call", json="once")
    outcome = await bench.outcome()
    assert bench.lisbon.line.lost == 1
    assert failure(outcome) == (503, True)
    bench.begin("call", json="following")
    arrived = []
    while (request := await bench.request())["json"] != "following":
        arrived.append(request["json"])
    await bench.respond(request, json=1)
    assert await bench.outcome() == {"result": 1}
    assert arrived in ([], ["once"])  # a library may withdraw the request


async def unreachable_redis_has_not_run(bench):
    await bench.open(f"redis://shop:s3cret@127.0.0.1:{CLOSED}")
    for op in ("call", "send"):
        assert failure(await bench.ask(op, json=1, timeout=1)) == (503, False)


async def call_waits_for_a_restarting_gateway(bench):
    await bench.open(bench.lisbon.direct_url)
    await bench.round_trip()
    await bench.lisbon.stop_gateway()
    bench.begin("call", json="ping")
    await bench.lisbon.start_gateway()
    await bench.expect_ping()
    await bench.round_trip()


async def url_with_a_socket(bench):
    if not bench.language.sockets:
        pytest.skip("this library cannot use a Unix socket")
    with TemporaryDirectory() as short:
        url = await bench.lisbon.add_login("socket", "--socket", f"{short}/r+ 1.sock", "--group", str(os.getgid()))
        assert not await bench.open(url)
        await bench.round_trip()
        await bench.close()


async def exec_leads_a_program_to_its_site(bench):
    """The variable that it inherits is another site's."""
    words = shlex.join((sys.executable, "-m", "rmb_peer", "exec", "--config", str(bench.porto.home / "rmb-gateway")))
    await bench.replace_worker(bench.lisbon.url, prefix=f"{words} --")
    assert await bench.work("json", "here") == {"result": "here"}


async def url_with_ipv6(bench):
    if needs_ipv6.args[0]:
        pytest.skip(needs_ipv6.kwargs["reason"])
    url = await bench.lisbon.add_login("ipv6", "--listen", f"[::1]:{server_port()}")
    assert not await bench.open(url)
    await bench.round_trip()


async def url_with_sentinels_and_replicas(bench):
    async with bench.faro.running_with_sentinel() as (servers, printed_url):
        url = printed_url.replace("@", f"@127.0.0.1:{CLOSED},")
        await _replicas_confirm_a_push(bench, servers, url)
        await _both_sides_follow_a_failover(bench, servers, url)


async def _replicas_confirm_a_push(bench, servers, url):
    forward = servers.primary.proxy.to_server
    pushes = []

    async def hold_at_the_push(data, connection):  # no sooner, or a library could notice and send nothing
        if b"unreplicated" in data and not pushes:
            pushes.append(data)
            servers.hold()
        return await forward(data, connection)

    async def send():
        return list(await bench.ask("send", site="faro", json=1))

    servers.primary.proxy.to_server = hold_at_the_push
    assert not await bench.open(f"{url}&replicas=1")
    await until_slowly(send, equals=["uid"])  # on a busy machine, the replica can be late
    assert failure(await bench.ask("send", site="faro", command="unreplicated", json=2)) == (503, True)
    servers.release()


async def _both_sides_follow_a_failover(bench, servers, url):
    def call():
        return bench.ask("call", site="faro", command="work", json={"do": "json", "value": 1}, timeout=20)

    worker = await bench.start_worker(url, LEASE_S)
    assert not await bench.open(url)
    await until_slowly(call, equals={"result": 1})
    await servers.synced()
    await servers.primary.kill()
    await servers.force_failover()
    await until_slowly(call, equals={"result": 1})
    await bench.close()
    await kill(worker)


async def no_password_is_logged(bench):
    """A wrong password or URL also fails without waiting for the timeout."""
    host = bench.lisbon.url.rpartition("@")[2]
    rejected = f"redis://app-shop:s3cret@{host}"
    worker = await bench.start_worker(rejected)
    for url in (rejected, "redis://shop:s3cret@127.0.0.1:port", f"redis+sentinel://shop:s3cret@{host},{host} "):
        outcome = await bench.open(url) or await bench.ask("call", json=1)
        assert not failure(outcome)[1]
        assert "s3cret" not in outcome["error"]["message"]
    await until(lambda: re.search("(?i)wrongpass|password|login", worker.output))
    await kill(worker)
    for password in ("s3cret", urlsplit(bench.lisbon.url).password, urlsplit(bench.porto.url).password):
        assert password not in bench.logs()


async def _lasting_keys(bench):
    redis = bench.lisbon.redis
    return [key for key in await redis.keys("rmb-call.*") if await redis.ttl(key) == -1]


async def closed_client_leaves_no_reply_list(bench):
    await bench.round_trip()
    assert b'"ret":"rmb-call.' in b"".join(bench.lisbon.line.sent.values())
    await bench.close()
    assert not await _lasting_keys(bench)


async def sigterm_ends_a_caller_and_leaves_no_reply_list(bench):
    """The library has no signal handler, so it cannot clean up."""
    bench.begin("call", json=1)
    request = await bench.request()
    reply_list = re.search(rb'"ret":"([^"]+)"', b"".join(bench.lisbon.line.sent.values()))[1]

    async def has_response():
        return reply_list in map(bytes.lower, await bench.lisbon.redis.keys("rmb-call.*"))

    async def is_connected():
        return any(client["user"] == "app-shop" for client in await bench.lisbon.redis.client_list())

    bench.caller.terminate()
    assert await bench.end_caller() in (-signal.SIGTERM, 128 + signal.SIGTERM)
    await bench.kill_programs()
    await until(is_connected, equals=False)
    await bench.respond(request, json="late")
    await until(has_response)
    await until(lambda: _lasting_keys(bench), equals=[])


async def nothing_runs_without_an_open_client(bench):
    """RMB_REDIS leads through the line, so that would show a connection which the import has made."""
    await bench.kill_programs()
    bench.lisbon.line.cut()
    bench.lisbon.line.repair()
    await bench.open(bench.lisbon.direct_url)
    await bench.round_trip()
    await bench.close()
    assert await bench.end_caller() == 0
    assert not bench.lisbon.line.sent
