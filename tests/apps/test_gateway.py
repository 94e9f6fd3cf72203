"""An application's login at a real gateway: the commands work with it, and it outlives the process."""

import asyncio
import json
import os
import signal
import socket
from contextlib import AsyncExitStack
from urllib.parse import urlsplit

import pytest
from redis.asyncio import Redis

from rmb_peer.cli import main
from rmb_peer.embedded.valkey_socket import url_in
from rmb_peer.queues import keys
from rmb_peer.runtime.network.ports import is_free
from tests.apps.test_entrance import sent
from tests.support.processes import background, run_here, run_peer, start_peer
from tests.support.programs import GatewayProgram, RelayProgram, new_secret, running
from tests.support.waiting import until_slowly

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


@pytest.fixture
async def gateway(tmp_path):
    async with (
        running(RelayProgram(tmp_path / "relay")) as relay,
        running(GatewayProgram([relay.url], "embedded:socket", new_secret(), "--data", str(tmp_path))) as program,
    ):
        yield program


async def add(data, name):
    file = data / f"{name}.url"
    ended = await run_here(main, "app", "add", name, "--data", str(data), "--output", str(file))
    assert (ended.code, ended.out) == (0, b""), ended.err
    return file.read_text().strip()


async def respond(reader, writer):
    await reader.readuntil(b"\r\n\r\n")
    writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\n42")
    writer.close()


@pytest.mark.release
async def test_the_commands_need_no_more_rights(gateway, tmp_path):
    env, twin = {"RMB_REDIS": await add(tmp_path, "shop")}, gateway.twin
    async with AsyncExitStack() as stack:
        admin = await stack.enter_async_context(Redis.from_url(url_in(tmp_path)))
        server = await stack.enter_async_context(await asyncio.start_server(respond, "127.0.0.1", 0))
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        for line in ("echo --stream -- cat", f"tcp --tcp {address}", f"web --http http://{address}"):
            await stack.enter_async_context(background(await start_peer("serve", *line.split(), env=env)))
        await until_slowly(lambda: admin.scard(keys.COMMANDS), equals=3)
        for line, shown in (
            (f"call {twin} echo 42", b"42"),
            (f"call {twin} echo 42 --stream", b"42"),
            (f"send {twin} echo 42 --wait delivered", b""),
            (f"send {twin} echo 42 --key k --delay 1h --replace --wait delivered", b""),
            (f"cancel --site {twin} --key k --timeout 60", b"removed"),
            (f"commands {twin}", b"web"),
            ("peers", b"online"),
        ):
            ended = await run_peer(*line.split(), env=env)
            assert (ended.code, shown in ended.out) == (0, True), (line, ended)
        listener = await start_peer("topic", "listen", "news", "--last", "1", "--count", "1", env=env)
        await stack.enter_async_context(background(listener))
        await until_slowly(lambda: admin.hlen(keys.TOPIC_SUBSCRIBERS))
        assert (await run_here(main, "topic", "say", "news", "42", env=env)).code == 0
        assert b"42" in await listener.stdout.readline()
        assert b"42" in (await run_peer("forward", "--stdio", str(twin), "tcp", env=env, stdin=b"\r\n\r\n")).out
        assert (await run_here(main, "call", str(twin), "absent", "1", "--timeout", "2", env=env)).code == 3
        assert {one["object"] for one in await admin.acl_log(100)} <= {"client|unblock"}  # an optional command
        assert b"neighbors" in (await run_here(main, "topic", "peers", env=env)).out.lower()
        assert "has no ordered lists" in (await run_here(main, "order", "status", env=env)).err
        denied = (await run_here(main, "queues", env=env)).err
        assert "as the gateway's user" in denied and "--redis URL" not in denied

        program = await stack.enter_async_context(Redis.from_url(env["RMB_REDIS"]))
        await program.lpush(keys.SUBSCRIPTIONS, json.dumps({"top": "news", "ret": "mine", "ref": "without ver"}))
        assert json.loads(await until_slowly(lambda: program.rpop("mine")))["err"] is None

        before = await admin.xlen(keys.DEAD)
        for more in ({}, {"dst": []}, {"keep": 60}, {"stream": True}, {"dst": "@all"}):
            request = {"cmd": "echo", "dst": [twin], "json": 1, "ret": "rmb:unused"} | more
            await admin.lpush(keys.LOCAL_REQUESTS, json.dumps(request))
        await until_slowly(lambda: admin.xlen(keys.DEAD), equals=before + 5)
        assert not await admin.exists("rmb:unused")


async def test_a_login_does_not_wait_for_the_gateway_but_ends_with_it(gateway, tmp_path):
    url = await add(tmp_path, "shop")
    os.kill(gateway.pid, signal.SIGSTOP)
    try:
        async with asyncio.timeout(60), sent(url, "PING") as replies:
            assert await replies.readline() == b"+PONG\r\n"
    finally:
        os.kill(gateway.pid, signal.SIGKILL)
    await gateway.ended()
    await until_slowly(lambda: is_free(urlsplit(url).port))
    await gateway.start()


@pytest.mark.release
async def test_logins_outlive_the_gateway_and_a_taken_port_is_reported(gateway, tmp_path):
    async def is_reported():
        return b"Applications cannot connect" in (await run_here(main, "status", "--redis", url_in(tmp_path))).out

    urls = [await add(tmp_path, "shop")]
    async with Redis.from_url(url_in(tmp_path)) as admin:
        await admin.flushall()  # the stop comes before the next regular check
    assert await gateway.stop() == 0
    urls.append(await add(tmp_path, "till"))
    with socket.create_server(("127.0.0.1", urlsplit(urls[0]).port)):
        await gateway.start()
        await until_slowly(is_reported)
    await gateway.event("listening for applications")
    for url in urls:
        async with Redis.from_url(url) as redis:
            assert await redis.ping()
