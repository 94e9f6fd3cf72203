"""`rmb-peer doctor` on a real network: well, with a gateway that is away, and with settings that lead nowhere."""

import json
from typing import Any

import pytest

from rmb_peer.commands import doctor
from tests.support.ports import CLOSED
from tests.support.processes import Ended, run_here, run_peer
from tests.support.programs import Network
from tests.support.shared_network import shared_network, tidy_network

ED25519 = ("--key-type", "ed25519")

shared = shared_network(ED25519, ED25519)
net = tidy_network()

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]


def results(ended: Ended) -> dict[str, tuple[str, str]]:
    """What was found, by what was looked at."""
    found: list[dict[str, Any]] = json.loads(ended.out)
    return {one["what"]: (one["result"], one["text"]) for one in found}


async def test_all_is_well(net: Network) -> None:
    """One line for each thing that was looked at, and nothing to do; the other twin is reached through the gateway."""
    a, b = net.sites
    env = {"RMB_MNEMONIC": a.gateway._env["RMB_MNEMONIC"]}
    settings = (*ED25519, "--redis", a.store.url, "--relay", net.relay.url)
    ended = await run_peer("doctor", *settings, "--to", str(b.twin), env=env)
    lines = ended.out.decode().splitlines()
    assert (ended.code, ended.err) == (0, ""), ended
    checks = "store", "memory", "disk", "gateway", "access", "DNS", "port", "clock", "relay", "registry", "message"
    assert [line.split()[:2] for line in lines] == [["ok", what] for what in (*checks, "twin")]
    assert await a.redis.llen("msgbus.system.local") == 0


async def test_what_is_away(net: Network) -> None:
    """Without a gateway it connects itself; a twin whose gateway is away, or that nobody knows, is told with advice."""
    a, b = net.sites
    env = {"RMB_MNEMONIC": a.gateway._env["RMB_MNEMONIC"]}
    await a.gateway.stop()
    settings = (*ED25519, "--redis", a.store.url, "--relay", net.relay.url, "--json")
    ended = await run_here(doctor.main, *settings, "--to", str(b.twin), "--to", "999", env=env)
    found = results(ended)
    assert ended.code == 1
    assert found["gateway"] == ("warning", "none runs on this Redis")
    assert found["message"][0] == found[f"twin {b.twin}"][0] == "ok"
    assert found["twin 999"] == ("wrong", "not in the registry")


@pytest.mark.release
async def test_settings_that_lead_nowhere(net: Network) -> None:
    """Each step that fails is told once, with what to do; those behind it are left out."""
    a, _ = net.sites
    env = {"RMB_MNEMONIC": a.gateway._env["RMB_MNEMONIC"]}
    settings = (*ED25519, "--redis", f"redis://127.0.0.1:{CLOSED}", "--relay", f"ws://127.0.0.1:{CLOSED}", "--json")
    ended = await run_here(doctor.main, *settings, env=env)
    assert ended.code == 1
    assert [(one["what"], one["result"]) for one in json.loads(ended.out)] == [
        ("store", "wrong"),
        ("access", "ok"),
        ("DNS", "ok"),
        ("port", "wrong"),
        ("registry", "wrong"),
    ]
    assert all(one["advice"] for one in json.loads(ended.out) if one["result"] != "ok")
    for wrong in (("--relay", "http://x"), ("--to", "Me!"), ()):
        ended = await run_here(doctor.main, *wrong, env={} if not wrong else env)
        assert ended.code == 2 and not ended.out and ended.err
