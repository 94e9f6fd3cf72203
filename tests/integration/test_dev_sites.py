"""`rmb-peer dev --sites` with real processes: site directories that stay, and the user's files left alone."""

import asyncio
import json
import os
import pty
import re
import signal
import sys
from contextlib import AsyncExitStack, asynccontextmanager
from fnmatch import fnmatch

import pytest
from aiohttp import request

from relay.cli import main as relay_main
from rmb_peer.commands import app, dev
from rmb_peer.gateway.configuration.config import load_site
from tests.integration.test_dev import processes_of
from tests.support.processes import background, run_here, run_peer, start_peer
from tests.support.waiting import PATIENCE_S, until

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="processes are found by /proc"),
    pytest.mark.slow,
    pytest.mark.real_start,
]


@pytest.fixture(autouse=True)
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return tmp_path


async def lines_until(stream, start):
    lines = []
    while not (lines and lines[-1].startswith(start)):
        lines.append((await asyncio.wait_for(stream.readline(), 3 * PATIENCE_S)).decode())
        assert lines[-1], lines
    return lines


@asynccontextmanager
async def running_dev(*arguments):
    async with background(await start_peer("dev", *arguments, stderr=asyncio.subprocess.STDOUT)) as process:
        lines = await lines_until(process.stdout, "Ready")
        assert len(lines) <= 12
        yield process, "".join(lines)


async def stderr_on_a_terminal(*arguments):
    """The first line that a command writes to a terminal."""
    screen, terminal = pty.openpty()
    with os.fdopen(screen, "rb", 0) as reader:
        async with background(await start_peer(*arguments, stderr=terminal)) as process:
            os.close(terminal)
            line = await asyncio.wait_for(asyncio.to_thread(reader.readline), PATIENCE_S)
            assert process.returncode is None
            return line.decode()


@pytest.mark.timeout(300)
async def test_two_days_of_a_network(here):
    """A message waits for a site that is off. The next run has the same sites, though their ports are taken."""
    program = here / "office" / "worker.py"
    program.parent.mkdir()
    program.write_text("mine")
    (here / "office/.gitignore").write_text("node_modules")
    async with running_dev("--sites", "office,shop", "--off", "office") as (process, shown):
        assert "rmb-peer --config office\n" in shown
        pages = dict(re.findall(r"(\w+) (http://[\d.:]+)", shown))
        shop_token = await run_peer("status", "--token", "--config", "shop")
        relay_token = await run_here(relay_main, "status", "--token", "--data", "rmb-dev-relay")
        for name, token in (("shop", shop_token), ("relay", relay_token)):
            async with request(
                "GET", pages[name], headers={"Authorization": f"Bearer {token.out.decode().strip()}"}
            ) as page:
                assert page.status == 200
        assert "already running" in (await run_peer("dev", "--sites", "office")).err
        assert (await run_peer("send", "office", "note", "waited", "--config", "shop")).code == 0
        called = await run_peer("call", "office", "note", "--config", "shop", "--timeout", "3")
        assert "office was offline" in called.err
        status = (await run_peer("status", "--config", "shop")).out.decode()
        assert "destination offline" in status and "e2e error" not in status, status
        async with background(await start_peer("--config", "office")) as by_hand:
            serve = await start_peer("serve", "note", "--config", "office", "--", "tee", "got")
            async with background(serve):
                await until(lambda: (here / "got").exists() and (here / "got").read_text() == "waited")
                hint = await stderr_on_a_terminal("call", "office", "notes", "--config", "shop", "--timeout", "1800")
                assert "still waiting for office" in hint and "did you mean `note`?" in hint
            by_hand.terminate()
            assert await by_hand.wait() == 0
        os.kill(int(re.search(r"shop \(pid (\d+)", shown)[1]), signal.SIGTERM)
        await lines_until(process.stdout, "To start it again: rmb-peer --config shop")
        process.send_signal(signal.SIGINT)
        assert await process.wait() == 0
    assert processes_of(here) == {os.getpid()}

    ignored = (here / "office/.gitignore").read_text().splitlines()
    kept = [
        file.name for file in program.parent.iterdir() if not any(fnmatch(file.name, r.strip("/")) for r in ignored)
    ]
    assert (ignored[0], sorted(kept)) == ("node_modules", [".gitignore", "gateway.toml", "worker.py"])
    key = (here / "office/me.mnemonic").read_text()
    office = load_site(here / "office/gateway.toml")
    assert office.lowest_format == 2
    async with AsyncExitStack() as taken:
        for port in re.findall(r'(?:wss://|http = ")127.0.0.1:(\d+)', (here / "office/gateway.toml").read_text()):
            await taken.enter_async_context(await asyncio.start_server(lambda _, to: to.close(), "127.0.0.1", port))
        async with running_dev("--sites", "office,depot") as (process, _):
            called = await run_peer("call", "office", "rmb.version", "--config", "depot", "--json")
            assert json.loads(called.out)["src_name"] == "office"
            process.kill()
            await until(lambda: processes_of(here) == {os.getpid()})
    assert len(load_site(here / "office/gateway.toml").relay) == 1
    assert (program.read_text(), (here / "office/me.mnemonic").read_text()) == ("mine", key)


async def test_a_first_start_that_was_interrupted_is_resumed(here):
    async with background(await start_peer("dev", "--sites", "office")) as process:
        await until((here / "office/me.mnemonic").exists)
        process.terminate()
        assert await process.wait() == 0
    assert processes_of(here) == {os.getpid()}
    async with running_dev("--sites", "office") as (process, _):
        process.terminate()
        assert await process.wait() == 0


@pytest.mark.parametrize("name", ["", "gateway.toml", "me.mnemonic", "store", "ticket", "rmb-gateway"])
def test_files_of_the_user_are_not_adopted(here, capsys, name):
    file = here / "office" / name
    file.parent.mkdir(exist_ok=True)
    file.write_text("mine")
    assert dev.main(["--sites", "shop,office"]) == 1
    assert "./office" in capsys.readouterr().err
    assert (list(here.iterdir()), file.read_text()) == ([here / "office"], "mine")


def test_a_clone_is_told_which_files_to_move(here, capsys):
    for name in ("office", "shop"):
        (here / name).mkdir()
        (here / name / "gateway.toml").write_text('mnemonic-file = "me.mnemonic"\n')
    before = set(here.rglob("*"))
    assert dev.main(["--sites", "office,shop"]) == 1
    advice = capsys.readouterr().err
    assert all(f"mv -i {name}/gateway.toml {name}/gateway.old.toml" in advice for name in ("office", "shop"))
    assert set(here.rglob("*")) == before


def test_app_add_names_the_site_above(here, capsys, monkeypatch):
    (here / "gateway.toml").write_text('mnemonic-file = "me.mnemonic"\n')
    (here / "below").mkdir()
    monkeypatch.chdir("below")
    assert app.main(["add", "shop"]) != 0
    assert f"To use the site {here}" in capsys.readouterr().err


async def test_a_site_of_another_network_is_not_adopted(here):
    (here / "rmb-dev-relay").mkdir()
    file = here / "office/gateway.toml"
    file.parent.mkdir()
    file.write_text(text := 'relay = ["ws://127.0.0.1:1"]\n')
    ended = await run_peer("dev", "--sites", "office")
    assert (ended.code, "not of the relay" in ended.err) == (1, True)
    assert (list(file.parent.iterdir()), file.read_text()) == ([file], text)


@pytest.mark.parametrize("words", ["--sites a,../b", "--sites a --off b", "--off a", "--sites a --once"])
def test_wrong_usage(words):
    with pytest.raises(SystemExit, match="2"):
        dev.main(words.split())
