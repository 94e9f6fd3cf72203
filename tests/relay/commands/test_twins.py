"""`rmb-relay twins`: what it shows and changes, and what a running relay makes of it."""

import asyncio
from pathlib import Path

import orjson
import pytest
from websockets.exceptions import ConnectionClosed, InvalidStatus

from relay.cli import main
from relay.registry.store import RegistryStore
from relay.signin import suspensions
from rmb_peer.protocol.name_record import SignedName
from rmb_peer.protocol.ss58 import encode_account
from tests.support.hosted_registry import record, signer
from tests.support.ports import CLOSED
from tests.support.relay import Directory, relay
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S

A = signer("a").account


async def run(*words: str) -> int:
    return await asyncio.to_thread(main, ["twins", *words])


@pytest.mark.slow
async def test_the_life_of_a_twin(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Entered by the operator, listed, suspended, resumed, deleted."""
    async with valkey(tmp_path / "data") as (server, client):
        store, where = RegistryStore(client), ("--redis", server.url)
        assert await run("add", encode_account(A), *where) == 0
        assert capsys.readouterr().out.startswith(f"{encode_account(A)} is twin 1; ")
        assert await run("add", A.hex(), "--json", "--data", str(tmp_path / "data")) == 0
        assert orjson.loads(capsys.readouterr().out) == {encode_account(A): 1}
        await store.store(record("a", 1))
        assert await run("suspend", "1", "9", *where) == 0
        assert capsys.readouterr().out == "twin 1 is suspended\ntwin 9 is suspended\n"
        assert await run("list", *where) == 0
        head, first, second = [line.split() for line in capsys.readouterr().out.splitlines()]
        assert (head, first, second) == (
            ["twin", "account", "relays"],
            ["1", encode_account(A), "relay.test", "suspended"],
            ["9", "-", "-", "suspended"],
        )
        assert await run("resume", "1", "9", *where) == 0
        assert await run("delete", "1", *where) == 0
        capsys.readouterr()
        assert await run("list", "--json", *where) == 0
        assert orjson.loads(capsys.readouterr().out) == [
            {"twin": 1, "account": None, "relays": [], "suspended": True, "deleted": True},
        ]
        assert await run("delete", "1", *where) == 1
        assert capsys.readouterr().out == "twin 1 had no record, and is suspended\n"


@pytest.mark.slow
async def test_a_running_relay(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A suspended twin is sent away, may not come back, and is told why; afterwards it may."""
    monkeypatch.setattr(suspensions, "LOOK_EVERY_S", 0.01)
    async with relay(tmp_path, Directory(7)) as bed:
        url = str(bed.app._config.redis_url)
        async with bed.client(7) as client:
            assert await run("suspend", "7", "--redis", url) == 0
            with pytest.raises(ConnectionClosed) as closed:
                async with asyncio.timeout(PATIENCE_S):
                    await client.recv()
            assert closed.value.rcvd is not None and closed.value.rcvd.code == 1008
        with pytest.raises(InvalidStatus) as refused:
            await bed.client(7)
        assert refused.value.response.body == b"twin 7 is suspended at this relay: ask its operator"
        assert await run("resume", "7", "--redis", url) == 0
        async with asyncio.timeout(PATIENCE_S):
            while True:
                try:
                    async with bed.client(7):
                        return
                except InvalidStatus:
                    await asyncio.sleep(0.01)  # polls a real relay


async def test_mistakes(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """One line each."""
    assert await run("suspend", "X!") == 2
    assert "not a twin id" in capsys.readouterr().err
    assert await run("add", "nobody") == 2
    assert await run() == 2
    assert await run("list", "--data", str(tmp_path / "none")) == 1
    assert "is a relay running there?" in capsys.readouterr().err
    assert await run("list", "--redis", f"redis://127.0.0.1:{CLOSED}") == 1
    assert capsys.readouterr().err.count("\n") == 1


@pytest.mark.slow
async def test_a_name_that_another_twin_had_is_not_used(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """A site cannot pass its name on, so that the operator removes another twin in its place."""
    async with valkey(tmp_path / "data") as (server, client):
        store, where = RegistryStore(client), ("--redis", server.url)
        for twin, key, names in ((1, "a", ["porto", *(f"x{n}" for n in range(40)), "faro", "y"]), (2, "b", ["porto"])):
            await store.claim(signer(key).account)
            await store.store(signed := record(key, twin))
            for version, name in enumerate(names, 1):
                await store.store_name(SignedName.make(signer(key), twin, name, version), signed.twin)
        for command in ("suspend", "resume", "delete"):
            assert await run(command, "porto", *where) == 1
            assert "twin 2 has the name porto, and twin 1 had it" in capsys.readouterr().err
        assert await store.get(2) is not None and not await suspensions.Suspensions(client).twins()
        assert await run("suspend", "faro", *where) == 1
        assert "no twin has the name faro, and twin 1 had it" in capsys.readouterr().err
        assert await store.former_holders("x0") == []  # the list is bounded
        await store.store_name(SignedName.make(signer("a"), 1, "faro", 99), record("a", 1).twin)
        assert await run("delete", "faro", *where) == 0
        assert await run("suspend", "porto", *where) == 0
        assert capsys.readouterr().out == "faro (twin 1) is deleted\nporto (twin 2) is suspended\n"
