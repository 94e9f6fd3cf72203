"""`join` against real relays: names, a second relay, and a replaced machine."""

import json
import re
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest
from redis.asyncio import Redis

from relay.cli import main as relay_main
from rmb_peer.commands import doctor, join, keys
from rmb_peer.protocol.invitation import read_invitation
from rmb_peer.sdk.site_redis import site_redis
from tests.support.ports import CLOSED
from tests.support.processes import background, run_here, run_peer, start_peer
from tests.support.relay_process import RelayProcess


@pytest.mark.release
async def test_names_relays_and_replacement(tmp_path):
    async def invitation(name, *flags):
        relay = await RelayProcess.start(tmp_path / name, "--admission", "ticket", *flags)
        relays.push_async_callback(relay.end)
        invited = await run_here(relay_main, "invite", "--data", str(tmp_path / name))
        assert ("must first join the relay at" in invited.err) == bool(flags)
        return read_invitation(invited.out.decode())

    async def joined(invitation, folder, *flags):
        words = ("--folder", str(tmp_path / folder), "--redis", "embedded:0", "--json", *flags)
        ended = await run_here(join.main, invitation.text(), *words)
        return ended.err if ended.code else json.loads(ended.out)

    def files():
        return {path: path.read_bytes() for path in (tmp_path / "a").iterdir()}

    async with AsyncExitStack() as relays:
        first = replace(await invitation("r1"), name="lisbon")
        site = await joined(first, "a")
        assert (site["twin"], site["name"]) == (1, "lisbon")
        assert "lisbon belongs to twin 1" in await joined(first, "b", "--name", "lisbon")
        assert not (tmp_path / "b").exists()
        guest = await joined(first, "b")
        assert (guest["twin"], guest["name"]) == (2, None) and "lisbon belongs to twin 1" in str(guest["notes"])
        assert (await joined(first, "b", "--name", "ghent"))["name"] == "ghent"

        before = files()
        assert "another registry" in await joined(await invitation("foreign"), "a")
        second = await invitation("r2", "--registry", first.relay.replace("ws", "http", 1))
        assert "ticket" in await joined(replace(second, ticket="wrong"), "a")
        assert files() == before
        assert f"join the relay {first.relay.removeprefix('ws://')} first" in await joined(second, "early")
        assert (await joined(first, "early", "--name", "early"))["name"] == "early"
        assert (await joined(second, "early"))["relays"] == [first.relay, second.relay]
        site = await joined(replace(second, name="other"), "a")
        assert (site["twin"], site["name"], site["relays"]) == (1, "lisbon", [first.relay, second.relay])

        site = await joined(replace(first, name="other"), "new", "--mnemonic-file", str(tmp_path / "a/me.mnemonic"))
        assert (site["twin"], site["name"]) == (1, "lisbon") and "join again" in site["notes"][-1]

        working = str(tmp_path / "working.key")
        assert (await run_here(keys.main, "rotate", "--config", str(tmp_path / "b"), "--out", working)).code == 0
        site = await joined(first, "spare", "--mnemonic-file", working)
        assert (site["twin"], site["name"]) == (2, "ghent")
        site = await joined(second, "spare")
        assert site["relays"] == [first.relay, second.relay] and "rmb-peer twin update" in str(site["notes"])


@pytest.mark.slow
async def test_sites_on_relays_with_their_own_certificates_learn_the_cause(tmp_path):
    async with AsyncExitStack() as relays:
        flags = []
        for name in ("a", "b"):
            data = tmp_path / f"relay-{name}"
            relay = await RelayProcess.start(data, "--tls", "own", *flags)
            relays.push_async_callback(relay.end)
            text = (await run_here(relay_main, "invite", "--data", str(data))).out.decode().strip()
            invitation = read_invitation(text)
            flags = ["--registry", invitation.relay.replace("wss", "https"), "--registry-pin", invitation.tls_pin]
            joined = await run_here(join.main, text, "--folder", str(tmp_path / name), "--redis", "embedded:0")
            assert joined.code == 0, joined.err
        checked = await run_here(doctor.main, "--config", str(tmp_path / "b"), "--to", "1")
        listed = await run_here(relay_main, "federation", "list", "--data", str(data))
        status = await run_here(relay_main, "status", "--data", str(data), "--interval-s", "0")
    for shown in (checked, listed):
        assert "self-signed certificate" in " ".join(shown.out.decode().split())
    assert "for an invitation" in " ".join(checked.out.decode().split())
    assert re.search(r"registry copy +\d twins, ", status.out.decode())


@pytest.mark.release
async def test_join_warns_about_open_defaults_and_offers_a_private_redis(tmp_path, monkeypatch):
    async def invitation(name, *flags):
        relay = await RelayProcess.start(tmp_path / name, *flags)
        stack.push_async_callback(relay.end)
        return (await run_here(relay_main, "invite", "--data", str(tmp_path / name))).out.decode()

    async def warned(text, folder, *flags):
        ended = await run_here(join.main, text, "--folder", str(tmp_path / folder), *flags)
        return ended.err if ended.code else re.findall(r"^warning \((\w+)\)", ended.out.decode(), re.MULTILINE)

    async with AsyncExitStack() as stack:
        public = await invitation("r1")
        assert await warned(public, "a", "--redis", f"embedded:{CLOSED}") == ["redis", "callers", "registry"]
        with (tmp_path / "a/gateway.toml").open("a") as file:
            file.write('allow = ["2:*"]\n')
        assert await warned(public, "a", "--private-redis") == ["registry"]
        assert await warned(public, "a", "--redis", f"embedded:{CLOSED}") == ["redis", "registry"]
        assert "rmb-peer backup" in await warned(public, "a", "--redis", f"redis://127.0.0.1:{CLOSED}")

        closed = await invitation("r2", "--admission", "ticket", "--registry-read", "members")
        assert await warned(closed, "b", "--redis", f"redis://127.0.0.1:{CLOSED}") == ["redis", "store"]
        assert "rmb-peer backup" in await warned(closed, "b", "--private-redis")
        assert await warned(closed, "c", "--redis", f"redis://:password@127.0.0.1:{CLOSED}") == ["store"]
        assert await warned(closed, "rmb-gateway", "--private-redis") == []

        monkeypatch.chdir(tmp_path)
        gateway = await stack.enter_async_context(background(await start_peer()))
        while b"now connected" not in (line := await gateway.stderr.readline()):
            assert line
        assert (await run_peer("call", "3", "rmb.version")).code == 0
        async with Redis.from_url(site_redis()) as redis:
            assert await redis.config_get("port") == {"port": "0"}
