"""`rmb-peer tunnels` at a real site, whose forwards and proxy lead to its own services."""

import asyncio
import os
import signal
import socket
from contextlib import AsyncExitStack

import aiohttp
import pytest
from prometheus_client.parser import text_string_to_metric_families
from redis import Redis

from rmb_peer.cli import main
from rmb_peer.queues.keys import DESCRIPTIONS
from rmb_peer.sdk import Client, RemoteError
from tests.support.ports import server_port
from tests.support.programs import Program, network, running
from tests.support.waiting import until, until_slowly

PAGE = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok"


async def respond(reader, writer):
    """Respond to each empty line."""
    try:
        async for line in reader:
            writer.write(PAGE if line == b"\r\n" else b"")
    except ConnectionError:
        pass
    finally:
        writer.close()


async def works(connection):
    connection[1].write(b"\r\n")
    return await connection[0].readexactly(len(PAGE)) == PAGE


@pytest.mark.slow
async def test_entries_start_fail_and_change_independently(tmp_path):
    (file := tmp_path / "gateway.toml").touch()
    (tmp_path / "greet.sh").write_text("#!/bin/sh\nprintf $1; cat /dev/stdin")
    (tmp_path / "greet.sh").chmod(0o700)
    kept, changed, proxy, metrics = (server_port() for _ in range(4))
    async with network(tmp_path, ("--config", str(file))) as net, AsyncExitStack() as stack:
        (site,) = net.sites
        server = await asyncio.start_server(respond, "127.0.0.1", 0)
        stack.callback(server.close)
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        tables = [
            f'[[serve]]\ncommand = "db"\ntcp = "{address}"\nlease = 6\nallow = [98]\n',
            f'[[serve]]\ncommand = "web"\nhttp = "http://{address}"\nallow = [98]\n',
            '[[serve]]\ncommand = "greet"\nprogram = ["./greet.sh", "old"]\nallow = [98]\n',
            '[[serve]]\ncommand = "hang"\nprogram = ["sh", "-c", "touch started; exec sleep 600"]\nallow = []\n',
            f'[[forward]]\nlisten = {kept}\nsite = {site.twin}\ncommand = "db"\n',
            f'[[forward]]\nlisten = {changed}\nsite = {site.twin}\ncommand = "db"\ntimeout = 50\n',
            f'[proxy]\nlisten = {proxy}\ntoken-file = "token"\ntimeout = 50\n',
        ]
        file.write_text("".join(tables))
        os.kill(site.gateway.pid, signal.SIGHUP)
        taken = [stack.enter_context(socket.create_server(("127.0.0.1", port))) for port in (changed, metrics)]
        flags = ("--config", str(file), "-r", site.store.url, "--metrics", str(metrics))
        tunnels = await stack.enter_async_context(running(Program("rmb_peer", "tunnels", *flags)))
        client = await stack.enter_async_context(Client(site.store.url))
        web = await stack.enter_async_context(aiohttp.ClientSession(headers={"X-Rmb-Token": "5e" * 32}))

        async def up(*names):
            for name in names:
                await tunnels.event("entry is running", entry=name)

        async def connect(port):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            stack.callback(writer.transport.abort)
            return reader, writer

        async def get(port, path):
            async with web.get(f"http://127.0.0.1:{port}/{path}") as response:
                return await response.text()

        async def reload(text, outcome):
            file.write_text(text)
            tunnels.events.clear()
            for program in (site.gateway, tunnels):
                os.kill(program.pid, signal.SIGHUP)
            return await tunnels.event(outcome)

        assert "in use" in (await tunnels.event("entry failed, retrying", entry=f"forward {changed}"))["reason"]
        assert "token" in (await tunnels.event("entry failed, retrying", entry=f"proxy {proxy}"))["reason"]
        await up("serve db", "serve web", "serve greet", "serve hang", f"forward {kept}")
        assert await works(session := await connect(kept))
        assert (await client.call(site.twin, "greet", b"!")).payload == b"old!"

        for listener in taken:
            listener.close()
        (tmp_path / "token").write_text("5e" * 32)
        await up(f"forward {changed}", f"proxy {proxy}")
        await tunnels.event("serving metrics")
        assert await works(draining := await connect(changed))

        text = (
            "".join(reversed(tables))
            .replace("[98]", '[99]\ndescription = "Changed."')
            .replace("t = 50", "t = 51\ndrain = 3600")
            .replace("old", "new")
        )
        done = await reload(text, "configuration reloaded")
        assert sorted(done["stopped"]) == [f"forward {changed}", f"proxy {proxy}", "serve greet"]
        await up(*done["stopped"])
        done = await reload(tables[0] + "workers = 0", "configuration not reloaded, the old one stays")
        assert "line 6" in done["reason"]
        assert await works(session)
        assert await works(draining)
        assert await works(await connect(changed))
        assert await get(proxy, f"{site.twin}/web/") == "ok"
        assert (await client.call(site.twin, "greet", b"!")).payload == b"new!"

        (tmp_path / "greet.sh").rename(tmp_path / "moved")
        assert "greet.sh" in (await tunnels.event("entry failed, retrying", entry="serve greet"))["reason"]
        (tmp_path / "moved").rename(tmp_path / "greet.sh")
        await up("serve greet")
        redis = stack.enter_context(Redis.from_url(site.store.url))
        await until_slowly(lambda: redis.hmget(DESCRIPTIONS, "db", "greet") == [b"Changed."] * 2)

        families = list(text_string_to_metric_families(await get(metrics, "metrics")))
        samples = [((one.name, *one.labels.values()), one.value) for family in families for one in family.samples]
        assert len({family.name for family in families}) == len(families)
        assert len(values := dict(samples)) == len(samples)
        assert values["serve_responses_total", "serve web", "200"] == values["tunnels_reload_failed",] == 1

        hanging = asyncio.create_task(client.call(site.twin, "hang", b""))
        await until((tmp_path / "started").exists)
        os.kill(tunnels.pid, signal.SIGINT)
        await tunnels.event("stopping")
        assert await tunnels.stop() == 1
        with pytest.raises(RemoteError, match="stopped"):
            await hanging


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_runs_no_file_of_another_user(tmp_path, capsys, monkeypatch):
    monkeypatch.delenv("RMB_STAY_ROOT", raising=False)
    (file := tmp_path / "gateway.toml").write_text("[proxy]")
    os.chown(tmp_path, 65534, 65534)
    assert main(["tunnels", "--check", "--config", str(file), "-r", f"unix://{file}.sock"]) == 2
    assert "programs as root" in capsys.readouterr().err
