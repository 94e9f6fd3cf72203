"""`join` against real relays: names, a second relay, and a replaced machine."""

import json
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

from relay.cli import main as relay_main
from rmb_peer.commands import join
from rmb_peer.protocol.invitation import read_invitation
from tests.support.processes import run_here
from tests.support.relay_process import RelayProcess


@pytest.mark.slow
async def test_names_relays_and_replacement(tmp_path):
    async def invitation(name, *flags):
        relay = await RelayProcess.start(tmp_path / name, "--admission", "ticket", *flags)
        relays.push_async_callback(relay.end)
        invited = await run_here(relay_main, "invite", "--data", str(tmp_path / name))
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
        site = await joined(replace(second, name="other"), "a")
        assert (site["twin"], site["name"], site["relays"]) == (1, "lisbon", [first.relay, second.relay])

        site = await joined(replace(first, name="other"), "new", "--mnemonic-file", str(tmp_path / "a/me.mnemonic"))
        assert (site["twin"], site["name"]) == (1, "lisbon") and "join again" in site["notes"][-1]
