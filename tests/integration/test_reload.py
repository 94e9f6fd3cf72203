"""`rmb-peer reload` and `rmb-relay reload` against real programs."""

import json
import os
import signal

import pytest

from relay import cli as relay_cli
from rmb_peer import cli as peer_cli
from rmb_peer.runtime.configuration import reload_command
from rmb_peer.runtime.configuration.reload_socket import find_sockets
from tests.support.processes import run_here
from tests.support.programs import GatewayProgram, Program, RelayProgram, network, running
from tests.support.waiting import until

pytestmark = pytest.mark.slow


async def reload(cli, *words):
    ended = await run_here(cli.main, "reload", "--json", *map(str, words))
    return ended.code, json.loads(ended.out)["processes"]


async def test_a_gateway_and_its_standby_report_their_results(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (file := tmp_path / "gateway.toml").write_text("")
    flags = ("--config", str(file), "--standby")
    async with network(tmp_path, flags) as net:
        (site,) = net.sites
        standby = GatewayProgram([net.relay.url], site.store.url, site.gateway._env["RMB_MNEMONIC"], *flags)
        await Program.start(standby)
        try:
            await until(lambda: find_sockets("gateway", [], standby.pid))
            file.write_text("allow = [")
            ended = await run_here(peer_cli.main, "reload")
            assert (ended.code, ended.out, ended.err.count(str(file))) == (1, b"", 2)
            file.write_text('[bridge.s3]\nown-sites = "deny"')
            ended = await run_here(peer_cli.main, "reload")
            assert (ended.code, ended.err.count("above the first table")) == (1, 2)
            file.write_text('allow = ["999:x"]\nmetered = true')
            code, results = await reload(peer_cli)
            assert (code, {one["pid"] for one in results}) == (0, {site.gateway.pid, standby.pid})
            assert [(one["applied"], one["restart"]) for one in results] == [(["allow"], ["metered"])] * 2
            assert await reload(peer_cli, "--pid", net.relay.pid) == (3, [])
            assert await reload(peer_cli, "--config", "other.toml") == (3, [])
        finally:
            await standby.kill()
        assert await reload(peer_cli, "--pid", standby.pid) == (3, [])


@pytest.mark.release
async def test_a_relay_waits_for_all_its_processes(tmp_path, monkeypatch):
    (file := tmp_path / "relay.toml").write_text("")
    relay = RelayProgram(tmp_path / "relay", "--config", str(file), "--processes", "2")
    async with running(relay):
        await until(lambda: find_sockets("relay", [], relay.pid))
        file.write_text("drain-s = ")
        code, (result,) = await reload(relay_cli, "--config", file)
        assert (code, str(file) in result["refused"]["settings"]) == (1, True)
        file.write_text(f'drain-s = 0\nworkers = 7\nredis = "unix://{tmp_path}/other"')
        code, (result,) = await reload(relay_cli, "--data", relay.folder)
        assert (code, result["applied"], result["restart"]) == (0, ["operating.drain_s"], ["redis_url", "sessions_max"])
        worker = (await relay.event("process started", number=1))["pid"]
        os.kill(worker, signal.SIGSTOP)
        try:
            with monkeypatch.context() as patched:
                patched.setattr(reload_command, "RESPONSE_S_MAX", 0.3)
                assert (await reload(relay_cli, "--pid", relay.pid))[0] == 4
        finally:
            os.kill(worker, signal.SIGCONT)
        assert (await reload(relay_cli, "--pid", relay.pid))[0] == 0
