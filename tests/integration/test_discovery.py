"""`peers`, `commands` and their completion in a real network."""

import json
from pathlib import Path

import pytest

from rmb_peer.cli import main
from rmb_peer.queues import keys
from rmb_peer.sdk import Client, OfferedCommand, RelayError, RemoteError, Service
from tests.sdk.test_service import serving
from tests.support.completing import completed
from tests.support.processes import Ended, run_here
from tests.support.programs import Site, network, site

pytestmark = pytest.mark.release

LONG = ("--timeout", "30")


async def at(place: Site, *words: str) -> Ended:
    return await run_here(main, *words, env={"RMB_REDIS": place.store.url})


@pytest.mark.parametrize("protocol", ["rmb.2", "rmb.1"])
async def test_sites_and_their_commands(tmp_path: Path, protocol: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Porto may call `stock.*` at lisbon, and faro may call nothing there."""
    monkeypatch.setattr("rmb_peer.commands.completion.ANSWER_S_MAX", 30.0)
    rules = ("--allow", "1:stock.*", "--deny", "*:stock.delete")
    async with (
        network(tmp_path, ("--name=porto", "--names=gone=99"), protocols=(protocol,)) as net,
        site(tmp_path / "b", [net.relay.url], "--name", "lisbon", *rules) as lisbon,
        site(tmp_path / "c", [net.relay.url]) as faro,
        Client(net.sites[0].store.url) as client,
        Client(faro.store.url) as stranger,
    ):
        (porto,) = net.sites
        service = Service(lisbon.store.url)
        service.add("stock.count", lambda _: 1, concurrency=2, description="How many.")
        service.add("stock.delete", lambda _: 1, description="Denied.")
        service.add("payroll", lambda _: 1, description="Not allowed.")
        await lisbon.redis.sadd(keys.COMMANDS, "stock.popped", "stock.$(id)", "stock.*", "stock.\x1b", b"\xff")
        await lisbon.redis.sadd(keys.COMMANDS, "stock.stopped")
        await lisbon.redis.hset(keys.RETRIES, "stock.stopped", 3)
        await lisbon.redis.hset(keys.DESCRIPTIONS, "stock.popped", "a\nb\x1b[2J")
        async with serving(service):
            await client.call(lisbon.twin, "stock.count")
            assert (await client.commands("lisbon", timeout_s=60)).commands == (
                OfferedCommand("stock.$(id)"),
                OfferedCommand("stock.*"),
                OfferedCommand("stock.count", 2, "How many."),
                OfferedCommand("stock.popped", None, "a?b?[2J"),
                OfferedCommand("stock.stopped", 0),
            )
            shown = (await at(porto, "commands", "lisbon", *LONG)).out.decode()
            assert ["stock.count", "2", "How", "many."] in [line.split() for line in shown.splitlines()]
            offered = await completed("call lisbon ", porto.store.url)
            assert offered == ["stock.count\tHow many.", "stock.popped\ta?b?[2J", "stock.stopped"]

        with pytest.raises(RemoteError, match=r"not allowed to call 'rmb.commands'"):
            await stranger.commands(lisbon.twin, timeout_s=60)
        with pytest.raises(RemoteError, match=r"not allowed to call 'rmb.peers'"):
            await stranger.call(porto.twin, "rmb.peers")
        for longer in ("rmb.commands2", "rmb.commands.all", "rmb.peers2"):  # a rule for the exact name misses these
            with pytest.raises(RemoteError) as unknown:
                await client.call(porto.twin, longer)
            assert unknown.value.code == 404
        with pytest.raises(RemoteError, match="`limit` is a number from 1 to"):
            await client.call(porto.twin, "rmb.peers", {"limit": 10**6})

        await faro.gateway.stop()
        while (await client.peers(after=2, limit=1)).peers[0].state != "offline":
            pass  # until the relay has noticed
        ended = await at(porto, "peers", "--json", *LONG)
        peers = json.loads(ended.out)["peers"]
        assert [(p["twin"], p["name"], p["state"], p["denied"], p["own"], p["rtt_ms"] is None) for p in peers] == [
            (1, "porto", "online", False, True, False),
            (2, "lisbon", "online", True, False, False),
            (3, None, "offline", False, False, True),
            (99, "gone", "unknown", False, False, True),
        ]
        ended = await at(porto, "peers", "--limit", "2", *LONG)
        assert (ended.code, len(ended.out.splitlines())) == (0, 3)
        assert "add --after 2" in ended.err
        assert (await client.peers(after=3, limit=1)).next_after is None
        with pytest.raises(RelayError, match="offline"):
            await client.commands(faro.twin, timeout_s=60)
        while not await porto.redis.hexists(keys.NAMES, "2"):
            pass  # until the gateway has copied the name
        assert await completed("commands li", porto.store.url) == ["lisbon\ttwin 2"]
