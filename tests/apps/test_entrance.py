"""`rmb-peer app` and the entrance, with a real Valkey."""

import asyncio
import json
import os
import socket
import subprocess
import tempfile
from contextlib import asynccontextmanager
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from hiredis import pack_command
from redis.asyncio import Redis
from redis.exceptions import AuthenticationError, NoPermissionError, ResponseError

from relay.store.keys import OURS
from rmb_peer.apps import entrance
from rmb_peer.apps.logins import LOGINS
from rmb_peer.cli import main
from rmb_peer.commands import app
from rmb_peer.queues import keys
from rmb_peer.queues.leasing.janitor import Janitor
from rmb_peer.registry.known_twins import KNOWN_TWINS
from rmb_peer.runtime.network.ports import free_port, is_free
from tests.support.processes import run_here
from tests.support.requests import entry
from tests.support.services import valkey
from tests.support.waiting import until

pytestmark = pytest.mark.slow


class Site:
    def __init__(self, server, admin, entrance):
        self.server = server
        self.admin = admin
        self.entrance = entrance

    async def app(self, *words):
        return await run_here(main, "app", *words, "--data", str(self.server.folder))

    async def add(self, *words):
        ended = await self.app("add", *words)
        assert ended.code == 0, ended.err
        return ended.out.decode().removesuffix("\n")


@pytest.fixture
async def site(tmp_path):
    async with valkey(tmp_path, port=0) as (server, admin):
        made = Site(server, admin, entrance.Entrance(server.folder))
        async with made.entrance.opened():
            yield made


async def is_unused(site):
    return all(client["user"] == "default" for client in await site.admin.client_list())


@asynccontextmanager
async def sent(url, *commands, logs_in=True):
    """Yield the replies of a connection that has sent all the commands at once."""
    parts = urlsplit(url)
    reader, writer = await asyncio.open_connection(parts.hostname, parts.port)
    try:
        lines = [f"AUTH {parts.username} {parts.password}"] * logs_in + list(commands)
        writer.write(b"".join(pack_command(tuple(line.split())) for line in lines))
        assert not logs_in or await reader.readline() == b"+OK\r\n"
        yield reader
    finally:
        writer.close()


@pytest.mark.ci_rows("3")
@pytest.mark.parametrize("protocol", [2, 3])
async def test_a_library_uses_any_ordinary_list(site, protocol):
    async with Redis.from_url(await site.add("shop"), protocol=protocol, client_name="shop") as redis:
        for name in ("r", "rm", "rmb", "rmb-call.1", "replies:7", "RMB:x", "é", keys.LOCAL_REQUESTS):
            await redis.lpush(name, value := os.urandom(300_000))
            assert (await redis.brpop(name))[1] == value
        assert await redis.info()
        assert await redis.select(0)
    assert await site.admin.acl_log() == []


@pytest.mark.ci_rows("False")
@pytest.mark.parametrize("logs_in", [False, True])
async def test_nobody_becomes_the_default_user(site, logs_in):
    url = await site.add("shop")
    for attempt in ("AUTH default x", "auth x", "HELLO 2 AUTH default x", "RESET", "HELLO 2 AUTH\0 default x"):
        async with sent(url, attempt, f"GET {keys.PREKEYS}", logs_in=logs_in) as replies:
            error = b"-ERR unknown command 'RESET is not available" if attempt == "RESET" else b"-WRONGPASS"
            assert (await replies.readline()).startswith((error, b"-NOAUTH"))
            assert (await replies.readline()).startswith(b"-NOPERM" if logs_in else b"-NOAUTH")


async def test_internal_keys_are_out_of_reach(site):
    denied = [
        *(f"DUMP {key}" for key in (keys.PREKEYS, keys.UID_KEY, keys.OUTBOX, LOGINS)),
        *(f"DEL {key}" for key in (KNOWN_TWINS, keys.FORMAT_PINS, keys.CLOSED, keys.NAMES, keys.WORKER_SCRIPT)),
        *("SORT mine BY nosort GET rmb:*", "SORT_RO mine GET rmb:*", "COPY rmb:prekeys x", "RENAME mine rmb:prekeys"),
        *("FLUSHALL", "FLUSHDB", "SWAPDB 0 1", "SELECT 1", "MONITOR", "SYNC", "CONFIG GET dir", "ACL LIST"),
        *("CLIENT KILL USER default", "CLIENT PAUSE 1", "SCRIPT FLUSH", "SCRIPT DEBUG sync", "FUNCTION FLUSH"),
        *("PUBLISH rmb:apps:changed x", "SLOWLOG GET", "SHUTDOWN"),
    ]
    async with Redis.from_url(await site.add("shop")) as redis:
        for command in denied:
            with pytest.raises(NoPermissionError):
                await redis.execute_command(*command.split())
        for command in (*denied, "AUTH default x", "HELLO 2 AUTH default x", "RESET"):
            with pytest.raises(ResponseError, match=r"ACL failure|not allowed from script|[Nn]o permissions"):
                await redis.eval("return redis.call(unpack(ARGV))", 0, *command.split())


async def test_the_janitor_writes_to_no_internal_key_that_a_lease_names(site):
    request = json.dumps(json.loads(entry(b"1")) | {"ret": KNOWN_TWINS, "now": 1})
    await site.admin.lpush(keys.lease_list("gone", "1", "x"), request)
    assert await Janitor(site.admin).sweep() == 1
    assert not await site.admin.exists(KNOWN_TWINS)


async def test_a_dead_letter_is_retried_to_no_internal_key(site):
    letter = await site.admin.xadd(keys.DEAD, {"kind": "unfinished", "raw": "{}", "list": KNOWN_TWINS})
    for which in ("--all", letter.decode()):
        await run_here(main, "dead", "retry", which, "--redis", site.server.url)
        assert not await site.admin.exists(KNOWN_TWINS)


async def test_removal_ends_the_connections_of_one_login(site):
    shop, till = await site.add("shop"), await site.add("till")
    async with sent(shop, "BRPOP a 0") as ended, sent(till, "BRPOP a 0") as kept:
        listed = json.loads((await site.app("list", "--json")).out)
        assert [(one["name"], one["connections"]) for one in listed] == [("shop", 1), ("till", 1)]
        assert (await site.app("remove", "shop")).code == 0
        assert await ended.read() == b""
        await site.admin.lpush("a", "1")
        assert await kept.readline() == b"*2\r\n"
    await site.add("shop")
    async with Redis.from_url(shop) as redis:
        with pytest.raises(AuthenticationError):
            await redis.ping()
    for name in ("shop", "till"):
        await site.app("remove", name)
    assert is_free(urlsplit(shop).port)


async def test_a_login_is_valid_only_at_its_address(site):
    shop, till = await site.add("shop"), await site.add("till", "--listen", str(free_port()))
    async with sent(till, f"AUTH app-shop {urlsplit(shop).password}", logs_in=False) as replies:
        assert (await replies.readline()).startswith(b"-WRONGPASS")


async def test_a_pop_ends_with_its_client(site):
    async def blocked():
        return (await site.admin.info())["blocked_clients"]

    async with sent(await site.add("shop"), "BRPOP a 0"):
        await until(blocked, equals=1)
    await until(blocked, equals=0)


async def test_logins_survive_a_crash_of_redis(site):
    async def is_followed():
        return b"listening" in (await site.app("list")).out

    url = await site.add("shop")
    await site.server.restart()
    async with sent(url, "PING") as replies:
        assert await replies.readline() == b"+PONG\r\n"
    await until(is_followed)


async def test_idle_strangers_lock_nobody_out(site, monkeypatch):
    monkeypatch.setattr(entrance, "CONNECTIONS_MAX", 1)
    url = await site.add("shop")
    await until(lambda: is_unused(site))
    async with sent(url, "PING", logs_in=False) as idle:
        await idle.readline()
        async with sent(url), asyncio.timeout(20):
            assert await idle.read() == b""
    await site.entrance._apply()
    assert "have not logged in" in str(site.entrance.problems)


async def test_a_failed_add_changes_nothing(site):
    await site.add("shop")
    before = await site.admin.hgetall(LOGINS)
    with socket.create_server(("127.0.0.1", 0)) as taken, tempfile.NamedTemporaryFile(dir="/tmp") as file:
        for line, code, text in (
            ("shop", 1, "exists"),
            (f"till --listen {taken.getsockname()[1]}", 1, "in use"),
            (f"till --socket {file.name} --group {os.getgid()}", 1, "in use"),
            ("till --socket x", 2, "together"),
            ("till --listen 0", 2, "expected a port"),
            ("a:b", 2, "letters"),
        ):
            ended = await site.app("add", *line.split())
            assert (ended.code, ended.out, text in ended.err) == (code, b"", True), ended.err
    assert await site.admin.hgetall(LOGINS) == before


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user")
async def test_only_the_group_may_use_a_socket(site):
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        Path(name).chmod(0o755)
        path = Path(name, "redis.sock")
        with socket.socket(socket.AF_UNIX) as left_by_a_crash:
            left_by_a_crash.bind(str(path))
        await site.add("shop", "--socket", str(path), "--group", "4321")
        for group, code in ((4321, 0), (4322, 1)):
            rights = {"user": 65534, "group": group, "extra_groups": []}
            assert await asyncio.to_thread(subprocess.call, ["test", "-w", path], **rights) == code
        await site.app("remove", "shop")
        assert not path.exists()


async def test_an_external_redis_gets_an_acl_line(site):
    given = site.server.url.replace("://", "://gateway:hidden@") + "/3"
    ended = await run_here(main, "app", "add", "shop", "--redis", given)
    assert "hidden" not in ended.err + ended.out.decode()
    await site.admin.execute_command(*ended.err.splitlines()[-1].split())
    async with Redis.from_url(ended.out.decode().strip()) as redis:
        assert (await redis.client_info())["db"] == 3
        for key in (keys.PREKEYS, *(prefix + b"7" for prefix in OURS)):
            with pytest.raises(NoPermissionError):
                await redis.get(key)
        assert not await redis.exists("relay", "reply", "r", "stream:events", "{shop}", "msgbus.order")


@pytest.mark.release
async def test_logins_outlive_a_flush_unless_they_are_removed(site):
    async def names():
        return [row["name"] for row in json.loads((await site.app("list", "--json")).out)]

    url, *_ = [await site.add(name) for name in ("shop", "before", "after")]
    assert (await site.app("remove", "before")).code == 0
    await site.admin.flushall()
    assert (await site.app("remove", "after")).code == 0
    await site.admin.flushall()
    await site.add("till")
    await site.admin.flushall()
    await until(lambda: site.admin.hexists(LOGINS, "shop"))
    async with sent(url):
        assert await names() == ["shop", "till"]
    for name in await names():
        await site.app("remove", name)
    await site.admin.flushall()
    assert await names() == []


async def test_a_flush_during_a_removal_does_not_undo_it(site, monkeypatch):
    def flush_first(redis):
        monkeypatch.setattr(app, "_apply", apply)
        redis.flushall()
        return apply(redis)

    apply = app._apply
    await site.add("shop")
    monkeypatch.setattr(app, "_apply", flush_first)
    assert (await site.app("remove", "shop")).code == 0
    assert json.loads((await site.app("list", "--json")).out) == []


async def test_no_url_is_printed_for_a_redis_that_is_not_the_gateways(site, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for env, advice in (({}, "--config"), ({"RMB_REDIS": await site.add("shop")}, "unset RMB_REDIS")):
        ended = await run_here(main, "app", "add", "till", env=env)
        assert (ended.code, ended.out, advice in ended.err) == (1, b"", True)


@pytest.mark.release
async def test_a_restore_keeps_the_present_logins_or_names_those_that_return(site, tmp_path):
    file, place = str(tmp_path / "backup"), ("--data", str(site.server.folder))
    await site.add("removed")
    await site.admin.set("order", 1)
    assert (await run_here(main, "backup", file, *place)).code == 0
    await site.app("remove", "removed")
    await site.add("later")
    await site.admin.delete("order")
    ended = await run_here(main, "restore", file, *place)
    assert ended.code == 0 and await site.admin.exists("order"), ended
    assert [row["name"] for row in json.loads((await site.app("list", "--json")).out)] == ["later"]
    ended = await run_here(main, "restore", file, "--data", str(tmp_path / "new"))
    assert b"logins are valid again: removed." in ended.out


async def test_a_restore_into_an_external_redis_prints_the_commands_that_create_the_logins(site, tmp_path):
    file, login = str(tmp_path / "backup"), urlsplit(await site.add("shop"))
    assert (await run_here(main, "backup", file, "--data", str(site.server.folder))).code == 0
    async with valkey(tmp_path / "own", port=0) as (server, admin):
        ended = await run_here(main, "restore", file, "--redis", f"{server.url}/1")
        assert (ended.code, b"valid again" in ended.out) == (0, False)
        [command] = [line for line in ended.out.decode().splitlines() if line.startswith("ACL SETUSER")]
        await admin.execute_command(*command.split())
        async with Redis.from_url(f"{server.url}/1", username=login.username, password=login.password) as shop:
            assert await shop.lpush(keys.LOCAL_REQUESTS, "request")
            with pytest.raises(NoPermissionError):
                await shop.hlen(KNOWN_TWINS)


async def test_a_deleted_socket_is_reported_until_it_can_be_bound_again(site):
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        path = Path(name, "redis.sock")
        url = await site.add("shop", "--socket", str(path), "--group", str(os.getgid()))
        async with Redis.from_url(url) as earlier, Redis.from_url(url) as later:
            connection_id = await earlier.client_id()
            path.unlink()
            path.parent.rmdir()
            await site.entrance._apply()
            assert list(site.entrance.problems) == [str(path)]
            path.parent.mkdir()
            await site.entrance._apply()
            assert not site.entrance.problems and await later.ping()
            assert await earlier.client_id() == connection_id
