"""The forwarder as a process: its logins, its limits and its replacement."""

import asyncio
import os
import resource
import signal
from contextlib import AsyncExitStack
from urllib.parse import urlsplit

import pytest
from hiredis import pack_command
from redis.asyncio import Redis

from rmb_peer.apps import entrance, forwarder_process
from rmb_peer.apps.logins import CHANGED, LOGINS
from rmb_peer.runtime.processes.open_files import raise_open_files
from tests.apps.test_entrance import is_unused, sent
from tests.apps.test_entrance import site as site
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture
async def url(site):
    return await site.add("shop")


async def reply_to_login(url, user=""):
    async with sent(url, f"AUTH {user} {urlsplit(url).password}", logs_in=False) as replies:
        return await replies.readline()


async def test_a_password_is_valid_only_for_its_user(site, url):
    await site.add("till")
    assert (await reply_to_login(url, "app-till")).startswith(b"-WRONGPASS")


@pytest.mark.parametrize("protocol", [2, 3])
async def test_a_password_without_a_user_selects_its_login(url, protocol):
    async with Redis.from_url(url.replace("app-shop", ""), protocol=protocol) as redis:
        assert (await redis.client_info())["user"] == "app-shop"
        assert await redis.auth(urlsplit(url).password, "default")
        assert (await redis.client_info())["user"] == "app-shop"


async def test_a_login_that_redis_rejects_does_not_continue_as_the_default_user(site, url, monkeypatch):
    monkeypatch.setattr(entrance, "acl_rules", lambda digest: ["unknown-rule"])
    await site.entrance._apply()
    assert (await reply_to_login(url)).startswith(b"-ERR Redis did not accept the login")


async def test_a_user_that_redis_has_forgotten_is_created_again(site, url):
    for _ in range(2):
        async with sent(url, f"HLEN {LOGINS}") as replies:
            assert (await replies.readline()).startswith(b"-NOPERM")
        assert await site.admin.acl_deluser("app-shop")


async def test_a_refused_connection_is_a_problem_for_a_while(site, url, monkeypatch):
    monkeypatch.setattr(entrance, "CONNECTIONS_MAX", 0)
    await site.entrance._apply()
    assert await reply_to_login(url) == b"-ERR max number of clients reached\r\n"
    await site.entrance._apply()
    assert "max number of clients" in str(site.entrance.problems)
    monkeypatch.setattr(entrance, "REFUSAL_SHOWN_S", 0)
    await site.entrance._apply()
    assert not site.entrance.problems


@pytest.mark.skipif(not hasattr(resource, "prlimit"), reason="needs Linux")
async def test_connections_are_refused_before_the_files_run_out(site, url):
    resource.prlimit(site.entrance._forwarder.process.pid, resource.RLIMIT_NOFILE, (50, 50))
    await site.entrance._apply()
    await until(lambda: is_unused(site))
    async with AsyncExitStack() as stack:
        for logs_in in [True] * 10 + [False] * 50:
            await stack.enter_async_context(sent(url, logs_in=logs_in))
        assert await reply_to_login(url) == b"-ERR max number of clients reached\r\n"


async def test_a_forwarder_that_has_died_is_replaced(site, url):
    async with sent(url) as replies:
        os.kill(site.entrance._forwarder.process.pid, signal.SIGKILL)
        assert await replies.read() == b""
    assert await reply_to_login(url) == b"+OK\r\n"


async def test_a_forwarder_that_hangs_is_reported_and_replaced(site, url, monkeypatch):
    hung = site.entrance._forwarder.process
    with monkeypatch.context() as patch:
        patch.setattr(forwarder_process, "REPORT_S_MAX", 0.1)
        patch.setattr(forwarder_process, "LAST_REPLIES_S_MAX", 0)
        hung.send_signal(signal.SIGSTOP)
        await site.entrance._apply()
    assert "no response" in str(site.entrance.problems)
    assert hung.returncode == -signal.SIGKILL
    await site.admin.publish(CHANGED, "")
    assert await reply_to_login(url) == b"+OK\r\n"


@pytest.mark.release
async def test_a_large_pool_may_open_all_its_connections_before_it_logs_in(url):
    raise_open_files()
    parts = urlsplit(url)
    async with AsyncExitStack() as stack:
        replies, first = await asyncio.open_connection(parts.hostname, parts.port)
        stack.callback(first.close)
        for logs_in in [False] * 600 + [True]:
            await stack.enter_async_context(sent(url, logs_in=logs_in))
        first.write(pack_command(("AUTH", parts.password)))
        assert await replies.readline() == b"+OK\r\n"


async def test_a_slow_reader_gets_everything_and_delays_nobody(url):
    value = os.urandom(500_000).hex()
    async with sent(url, *[f"ECHO {value}"] * 12) as replies:
        assert await reply_to_login(url) == b"+OK\r\n"
        assert await replies.readexactly(1_000_012 * 12) == f"$1000000\r\n{value}\r\n".encode() * 12


async def test_a_malformed_command_ends_the_connection(url):
    async with sent(url, "not/a/command") as replies:
        assert (await replies.read()).startswith(b"-ERR Protocol error")


async def test_a_connection_ends_with_its_login_even_if_redis_keeps_the_user(site, url):
    async with sent(url) as replies:
        await site.admin.hdel(LOGINS, "shop")
        await site.admin.publish(CHANGED, "")
        await until(replies.at_eof)
