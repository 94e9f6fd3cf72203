"""Stores that an earlier release left behind, opened by the programs of today (docs/reference/stored-formats.md).

A later format gets a file of its own beside `vectors/stored_1.json`, written by `tests.support.stored_formats`; the
older ones stay.
"""

import json
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from rmb_peer.cli import main
from tests.support.processes import run_here
from tests.support.programs import GatewayProgram, RelayProgram, Site, running
from tests.support.services import valkey
from tests.support.stored_formats import restore

VECTORS = Path(__file__).parents[1] / "vectors"
UNDER_WAY = {"queued": 1, "leased": 1, "stored": 1, "several": 2, "unsent": 1, "large": 1}
"""Requests in the stores by reference, with their destinations: in a service's list, with a dead worker, in a mailbox
of the relay, in the gateway's outbox."""


@pytest.mark.slow
@pytest.mark.parametrize("file", sorted(path.name for path in VECTORS.glob("stored_*.json")))
async def test_an_earlier_store_opens(file: str, tmp_path: Path) -> None:
    """Twins keep their ids; each request that was under way ends once per destination, its time being over; new ones
    are answered; what happened and what could not be delivered can be read."""
    earlier = json.loads((VECTORS / file).read_text())
    async with AsyncExitStack() as stack:
        stores = {}
        for name, content in earlier["stores"].items():
            stores[name], client = await stack.enter_async_context(valkey(tmp_path / name, port=0))
            await restore(client, content)
        assert (await run_here(main, "where", "answered", "--redis", stores["a"].url)).code == 0

        relay = RelayProgram(tmp_path / "unused", "--redis", stores["relay"].url)
        await stack.enter_async_context(running(relay))
        sites = []
        for name, secret in earlier["secrets"].items():
            gateway = GatewayProgram([relay.url], stores[name].url, secret)
            await stack.enter_async_context(running(gateway))
            await gateway.connected()
            sites.append(Site(gateway, stores[name]))
            stack.push_async_callback(sites[-1].close)
        a, b = sites
        assert {"a": a.twin, "b": b.twin} == earlier["twins"]

        for ref, count in UNDER_WAY.items():
            endings = await a.pop_all(count, f"ret.{ref}")
            assert [(ending["ref"], ending["err"] is None) for ending in endings] == [(ref, False)] * count
        b.serve("test.echo")
        await a.push(b.twin, ref="new")
        assert (await a.pop())["err"] is None
        assert await a.redis.exists(*(f"ret.{ref}" for ref in UNDER_WAY)) == 0
        letters = await run_here(main, "dead", "list", "--json", "--redis", stores["a"].url)
        assert b"not JSON" in letters.out
