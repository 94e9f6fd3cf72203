"""`rmb-relay invite --once`: one twin is admitted, and stays admitted."""

import asyncio
import json
import shutil
import time
from pathlib import Path

import pytest

from relay.app import RelayApp
from relay.cli import main
from relay.settings.flags import parse_arguments
from relay.signin.admission import Admitted, hash_of
from relay.signin.invitations import InvitationRecord, Invitations
from relay.store.keys import INVITATIONS, INVITED_ONCE
from tests.support.processes import run_here, run_peer
from tests.support.services import emptied


async def test_one_of_many_wins(store_of_worker: str) -> None:
    async with emptied(store_of_worker) as store:
        invitations = Invitations(store, time.time)
        await invitations.add("sesame", InvitationRecord("ann", 1, None, once=True))
        assert not await store.hexists(INVITATIONS, hash_of("sesame").hex())  # where an older relay looks

        async def admits(twin: int | None, account: bytes | None) -> bool:
            return isinstance(await invitations.admit(twin, "sesame", account), Admitted)

        assert await admits(None, None)  # reading does not use it up
        accounts = [bytes([number]) * 32 for number in range(8)]
        outcomes = await asyncio.gather(*(admits(None, account) for account in accounts))
        [winner] = [account for account, won in zip(accounts, outcomes, strict=True) if won]
        assert await admits(7, winner) and await admits(7, b"a later root key")
        assert not await admits(8, b"another") and not await admits(8, None) and not await admits(None, None)
        assert [(one.once, twins) for one, twins in await invitations.listed()] == [(True, [7])]
        await invitations.revoke("ann")
        assert not await admits(7, winner) and not await store.exists(INVITED_ONCE)


@pytest.mark.slow
async def test_a_second_site_is_rejected_and_a_replaced_machine_is_not(tmp_path: Path) -> None:
    data = ("--data", str(tmp_path / "relay"))
    flags = ["--listen", "127.0.0.1:0", "--admission", "ticket", "--registry-read", "members", *data]
    async with RelayApp(parse_arguments(flags)):
        text = (await run_here(main, "invite", "--for", "lisbon", "--once", *data)).out.decode().strip()
        join = ("join", text, "--redis", "embedded:0", "--json", "--folder")
        first = await run_peer(*join, str(tmp_path / "first"))
        assert first.code == 0, first.err
        second = await run_peer(*join, str(tmp_path / "second"))
        assert second.code == 1 and "has been used" in second.err
        (tmp_path / "new").mkdir()
        shutil.copy(tmp_path / "first" / "me.mnemonic", tmp_path / "new")
        again = await run_peer(*join, str(tmp_path / "new"))
        assert again.code == 0, again.err
        assert json.loads(again.out)["twin"] == json.loads(first.out)["twin"]
        assert len(json.loads((await run_here(main, "twins", "list", "--json", *data)).out)) == 1
