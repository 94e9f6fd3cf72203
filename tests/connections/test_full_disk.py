"""A site whose disk has no free byte starts, opens TCP connections, rejects their replays, and recovers."""

import asyncio
import json
import os
import shutil
import sys
import tempfile
from contextlib import AsyncExitStack, aclosing, suppress
from pathlib import Path

import pytest

from rmb_peer.cli import main
from rmb_peer.embedded.valkey import EmbeddedValkey
from rmb_peer.endpoint.receiver import CROWDED
from rmb_peer.queues import keys
from tests.embedded.test_repair import command, file_in
from tests.support.ports import server_port
from tests.support.processes import run_here
from tests.support.programs import GatewayProgram, Program, RelayProgram, Site, new_secret, running, site
from tests.support.scripted_relay import scripted_relay
from tests.support.small_disk import run_on_small_disk
from tests.support.waiting import PATIENCE_S, until, until_slowly

pytestmark = pytest.mark.release

PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


def fill(disk: Path) -> None:
    """Leave no byte, not even in the last block of the stopped server's file. An expiry is its first write."""
    with file_in(disk).open("ab") as file:
        file.write(command(b"SET", b"old", b"", b"PXAT", b"1"))
        commands = (command(b"SET", b"padding", bytes(size)) for size in range(1000, 2000 + 2 * PAGE_BYTES))
        file.write(next(one for one in commands if (file.tell() + len(one)) % PAGE_BYTES == 0))
    with suppress(OSError), (disk / "other.log").open("wb", buffering=0) as log:
        while True:
            log.write(bytes(2**20))
    assert shutil.disk_usage(disk).free == 0


async def story(disk: Path, folder: Path, stack: AsyncExitStack) -> None:
    start = stack.enter_async_context
    served = []

    async def echo(reader, writer):
        served.append(None)
        served[-1] = line = await reader.readline()
        writer.write(line)
        writer.close()

    async def echoes(line, name="ssh"):
        with suppress(OSError):
            reader, writer = await asyncio.open_connection("127.0.0.1", ports[name])
            stack.callback(writer.transport.abort)
            writer.write(line)
            writer.write_eof()
            return await asyncio.wait_for(reader.read(), PATIENCE_S) == line
        return False

    async def replay(envelopes):
        """Deliver the openings again, and their frames once the service has accepted them. Wait for its reset."""
        openings = [one for one in envelopes if one.HasField("request")]
        before = len(relay.received)
        tunnels.events.clear()
        for envelope in openings:
            await relay.deliver(shop.twin, envelope)
        await relay.until(lambda: openings[-1].uid in [one.uid for one in relay.received[before:]])
        for envelope in envelopes:
            await relay.deliver(shop.twin, envelope)
        await tunnels.event("connection reset", sent_bytes=0, received_bytes=0)

    async def recorded(line):
        before = len(relay.received)
        assert await echoes(line)
        return [one for one in relay.received[before:] if one.source.twin == office.twin]

    async def status():
        return json.loads((await run_here(main, "status", "--json", "-r", shop.store.url)).out)

    async def until_served():
        await gateway.connected()
        await until_slowly(lambda: echoes(b"up\n"))
        served.clear()

    server = await start(await asyncio.start_server(echo, "127.0.0.1", 0))
    address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    registry = await start(running(RelayProgram(folder / "relay")))
    relay = await start(scripted_relay())
    flags = "--registry", f"http://localhost:{registry.port}"
    office = await start(site(folder / "office", [relay.url], *flags, protocol="rmb.1"))
    (config := folder / "gateway.toml").write_text(
        f'[[serve]]\ncommand = "ssh"\ntcp = "{address}"\nallow = [{office.twin}]\n'
        f'[[serve]]\ncommand = "closed"\ntcp = "{address}"\nallow = [99]\n'
    )
    flags += "--config", str(config), "--data", str(disk)
    gateway = GatewayProgram([relay.url], "embedded:socket", new_secret(), *flags, protocol="rmb.1")
    shop = Site(await start(running(gateway)), EmbeddedValkey(disk, None, "everysec", 0))
    await start(aclosing(shop.redis))
    ports = {name: server_port() for name in ("ssh", "db", "closed")}
    (forwards := folder / "office.toml").write_text(
        "".join(  # an opening expires with its timeout, and its replay would then prove nothing
            f'[[forward]]\nlisten = {port}\nsite = {shop.twin}\ncommand = "{name}"\ntimeout = 600\n'
            for name, port in ports.items()
        )
    )
    callers = await start(running(Program("rmb_peer", "tunnels", "--config", str(forwards), "-r", office.store.url)))
    tunnels = await start(running(Program("rmb_peer", "tunnels", "--config", str(config), "-r", shop.store.url)))
    await until_served()
    await shop.redis.hset(keys.STATUS, "started_at_s", 1)
    stored = await recorded(b"stored\n")

    await asyncio.gather(tunnels.stop(), gateway.stop())
    fill(disk)
    await start(running(Program("rmb_peer", "serve", "db", "--tcp", address, "-r", shop.store.url)))
    await asyncio.gather(tunnels.start(), gateway.start())
    await until_slowly(lambda: echoes(b"up\n", "db"))
    await until_served()
    assert (await shop.redis.info("persistence"))["aof_last_write_status"] == "err"
    unstored = await recorded(b"unstored\n")
    await office.push(shop.twin)
    await replay(stored)
    assert not await echoes(b"denied\n", "closed")
    await until(lambda: "is not allowed to call" in str(callers.events))
    shown = await status()
    assert (shown["running"], shown["store_problem"]) == (True, "refuses writes: its disk is full")
    assert served == [b"unstored\n"]

    for _ in range(CROWDED):
        await office.push(shop.twin)
    assert (await office.pop())["err"]["code"] == 429
    assert await echoes(b"beside waiting requests\n")

    (disk / "other.log").unlink()

    async def outcomes():
        return await shop.redis.llen("msgbus.test.echo") + await office.redis.llen("my-ret")

    async def has_recovered():
        shown = await status()
        is_announced = shown["identity"]["started_at_s"] != "1"
        return is_announced and not (shown["store_problem"] or shown["stale"])

    await until(outcomes, equals=CROWDED)
    await until_slowly(has_recovered)

    assert await gateway.stop() == 0
    await gateway.start()
    await until_served()
    await replay(unstored)
    assert await echoes(b"last\n")
    assert served == [b"last\n"]


async def run_story(disk: Path) -> None:
    async with AsyncExitStack() as stack:
        await story(disk, Path(stack.enter_context(tempfile.TemporaryDirectory())), stack)


def test_a_full_disk_leaves_a_way_in_but_none_for_a_replay(tmp_path):
    run_on_small_disk(tmp_path, 64, "tests.connections.test_full_disk")


if __name__ == "__main__":
    asyncio.run(run_story(Path(sys.argv[1])))
