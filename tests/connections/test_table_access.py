"""Who can call a `[[serve]]` table while its runner and a real gateway reload separately, and what the status says."""

import asyncio
import os
import signal
from contextlib import AsyncExitStack

import pytest
from redis import Redis

from rmb_peer.commands.diagnostics.store import examine_store
from rmb_peer.commands.run import with_tables
from rmb_peer.commands.tunnelling import reporter
from rmb_peer.commands.tunnelling.entries import read_entries
from rmb_peer.commands.tunnelling.runner import Runner
from rmb_peer.connections.connection import Reset
from rmb_peer.connections.connections import Connections
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.inspection.health import component_of, site_problems
from rmb_peer.inspection.store_reader import StoreReader
from rmb_peer.sdk import Client, RemoteError
from tests.connections.test_tunnels_command import PAGE, respond
from tests.support.ports import server_port
from tests.support.programs import network
from tests.support.waiting import PATIENCE_S, until_slowly

TABLES = """
[[serve]]
command = "echo"
program = ["tee", "-a", "ran"]
allow = {0}
[[serve]]
command = "db"
tcp = "127.0.0.1:{1}"
allow = {0}
"""


@pytest.mark.release
async def test_either_reload_is_enough_and_a_mismatch_allows_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(reporter, "LOOK_S_MAX", 0.05)
    (file := tmp_path / "gateway.toml").touch()
    async with network(tmp_path, ("--name", "porto"), ("--config", str(file))) as net, AsyncExitStack() as stack:
        near, far = net.sites
        server = await asyncio.start_server(respond, "127.0.0.1", 0)
        stack.callback(server.close)
        wide, narrow = (TABLES.format(who, server.sockets[0].getsockname()[1]) for who in (["porto", near.twin], [99]))
        redis = stack.enter_context(Redis.from_url(far.store.url))
        client = await stack.enter_async_context(Client(near.store.url))
        connections = await stack.enter_async_context(Connections(near.store.url))

        async def shows(problem="", access=""):
            def is_shown():
                status = StoreReader(redis).status()
                texts = "".join(one.cause for one in site_problems(status, ()) if component_of(one) == "tunnels")
                return (problem in texts if problem else not texts) and access in str(status["live"].get("access"))

            await until_slowly(is_shown)

        def doctor():
            findings = examine_store(with_tables(GatewayConfig(redis=far.store.url), file))
            return str([one for one in findings if one.result == "wrong"])

        def reload_gateway(text):
            file.write_text(text)
            os.kill(far.gateway.pid, signal.SIGHUP)

        early = asyncio.create_task(client.call(far.twin, "echo", b"early"))
        await until_slowly(lambda: redis.llen("msgbus.echo"))
        file.write_text(wide)
        assert "not loaded: serve echo, serve db" in doctor()
        own_file = file
        monkeypatch.chdir(tmp_path)
        runner = Runner(far.store.url, lambda: read_entries(own_file))
        stack.push_async_callback(asyncio.wait_for, asyncio.create_task(runner.run()), PATIENCE_S)
        stack.callback(runner.abort)
        with pytest.raises(RemoteError, match="present `allow`"):
            await early
        await shows(access="porto")
        await until_slowly(lambda: "not loaded" not in doctor())
        await client.send(far.twin, "echo", b"durable")
        await until_slowly(lambda: (tmp_path / "ran").exists() and (tmp_path / "ran").read_text() == "durable")

        connection = await connections.open(client, far.twin, "db", "tcp", PATIENCE_S)
        stack.callback(connection.close)
        file.write_text(narrow)
        runner.reload()
        with pytest.raises(Reset, match="allow"):
            await connection.read()
        with pytest.raises(RemoteError, match="not allowed to call"):
            await client.call(far.twin, "echo", b"")

        reload_gateway(narrow + "bogus = 1")
        await until_slowly(lambda: "bogus" in str(StoreReader(redis).status()["live"]["problems"]))
        file.write_text(narrow)
        runner.reload()
        await until_slowly(lambda: "group_unusable" not in str(StoreReader(redis).status()["live"]["problems"]))

        file.write_text(f'deny = ["{near.twin}:echo"]' + narrow.replace("[99]", '["*", 98765]'))
        runner.reload()
        await shows(access="98765")
        with pytest.raises(RemoteError, match="not allowed to call"):
            await client.call(far.twin, "echo", b"")

        file.write_text(wide + "deny = 1")
        runner.reload()
        await shows("line 10")
        reload_gateway(wide)
        await shows(access="porto")
        assert (await client.call(far.twin, "echo", b"2")).payload == b"2"

        async def waiting_call(before, after, rules=""):
            """Change `allow` while a request waits, because its program is missing."""
            table = '[[serve]]\ncommand = "order"\nprogram = ["{}"]\nallow = {}'
            file.write_text(wide + table.format("./missing", before))
            runner.reload()
            await shows("./missing", "order")
            call = asyncio.create_task(client.call(far.twin, "order", b"3"))
            await until_slowly(lambda: redis.llen("msgbus.order"))
            file.write_text(rules + wide + table.format("cat", after))
            runner.reload()
            try:
                return await call
            finally:
                reload_gateway(wide)
                await until_slowly(lambda: "order" not in str(StoreReader(redis).status()["live"]["tunnels"]))

        assert (await waiting_call(["*"], ["porto"])).payload == b"3"
        for after, rules in (([99], ""), ([near.twin], 'deny = ["porto:order"]')):
            with pytest.raises(RemoteError, match="present `allow`"):
                await waiting_call(["porto"], after, rules)

        (own_file := tmp_path / "other.toml").write_text(narrow)
        runner.reload()
        for text, access in (("", "'every own site may call every command"), (wide, "porto")):
            reload_gateway(text)
            await shows("different tables", access)
            with pytest.raises(RemoteError, match="present `allow`"):
                await client.call(far.twin, "echo", b"")
            with pytest.raises(RemoteError, match="present `allow`"):
                await connections.open(client, far.twin, "db", "tcp", PATIENCE_S)

        forward = f'[[forward]]\nlisten = {server_port()}\nsite = "lsbon"\ncommand = "db"'
        (own_file := file).write_text(wide.replace("porto", "prto") + forward)
        runner.reload()
        await shows("the site prto")
        await shows("the site lsbon")

        connection = await connections.open(client, far.twin, "db", "tcp", PATIENCE_S)
        stack.callback(connection.close)
        file.write_text(wide + 'drain = "1h"')
        runner.reload()
        await shows(access="porto")
        file.write_text('own-sites = "deny"' + wide.rpartition("[[serve]]")[0].replace("echo", "other"))
        runner.reload()
        await shows(access="own sites may call nothing")
        await connection.write(b"\r\n")
        assert await connection.read() == PAGE
        runner.stop()
        await shows("No entry is running")
        assert "service install tunnels" in doctor()
        file.write_text(narrow)
        runner.reload()
        with pytest.raises(Reset, match="allow"):  # neither the new `drain` nor the stop has ended it
            await asyncio.wait_for(connection.read(), PATIENCE_S)
