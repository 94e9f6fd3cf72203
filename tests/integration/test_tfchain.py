"""A real gateway process whose twin is on the stand-in chain, which goes away."""

import asyncio
from pathlib import Path

import pytest
from redis import Redis

from rmb_peer.embedded.valkey import EmbeddedValkey
from rmb_peer.gateway.app import Gateway
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.inspection.store_reader import StoreReader
from rmb_peer.registry.tfchain import node_watch, registry
from tests.support.chain import needs_chain_data, stand_in_node
from tests.support.chain_client import vectors
from tests.support.gateways import new_identity
from tests.support.ports import CLOSED
from tests.support.programs import GatewayProgram
from tests.support.services import valkey
from tests.support.waiting import NEVER_S, until_slowly

pytestmark = [needs_chain_data, pytest.mark.timeout(300)]  # processes that load the library, on a busy machine

PHRASE = vectors()["identity"]["mnemonic"]
PK = bytes.fromhex(vectors()["identity"]["pk"])
ACCOUNTS = {kind: bytes.fromhex(vectors()["identity"][kind][0]) for kind in ("sr25519", "ed25519")}


@pytest.mark.release
async def test_start_without_twin_and_without_chain(tmp_path: Path) -> None:
    """No twin ends the program; a known record carries it through a chain that is away; nothing is written twice."""
    account = ACCOUNTS["ed25519"]
    store = await EmbeddedValkey.start(tmp_path / "store", port=0)
    gateway: GatewayProgram | None = None
    try:
        async with stand_in_node() as node:
            flags = ("--substrate", node.url, "-k", "ed25519")
            gateway = GatewayProgram([f"ws://localhost:{CLOSED}"], store.url, PHRASE, *flags)
            with pytest.raises(AssertionError, match="no twin found on this network with given key"):
                await gateway.start()
            assert await gateway.ended() == 1
            node.fund(account)
            node.put_twin(account, relay="aa.test_bb.test", pk=PK)
            await gateway.start()
            assert node.twins[1].relay == b"localhost"
            assert await gateway.stop() == 0
            blocks = node.best.number
            await gateway.start()
            assert await gateway.stop() == 0
            assert node.best.number == blocks
        await gateway.start()
        await gateway.event("the registry of twins does not respond: continuing with our cached record")
        assert gateway.twin == 1
        assert await gateway.stop() == 0
    finally:
        if gateway is not None:
            await gateway.stop()
        await store.stop()


@pytest.mark.slow
async def test_an_outage_of_the_chain_comes_and_goes_in_the_status(tmp_path, monkeypatch):
    monkeypatch.setattr(registry, "USUAL", node_watch.Pace(0.05, 0.05, NEVER_S))
    monkeypatch.setattr(node_watch, "OUTAGE_S", 0)
    identity = new_identity()
    async with valkey(tmp_path, port=0) as (store, _), stand_in_node() as node, asyncio.TaskGroup() as tasks:

        def status():
            with Redis.from_url(store.url) as redis:
                return StoreReader(redis).status()

        node.fund(identity.signer.account)
        node.put_twin(identity.signer.account, relay="localhost")
        relays = (f"ws://localhost:{CLOSED}",)
        config = GatewayConfig(key_type="ed25519", redis=store.url, relay=relays, substrate=(node.url,))
        gateway = Gateway(config, identity)
        tasks.create_task(gateway.run())
        try:
            await until_slowly(lambda: (status().get("live") or {}).get("state"), equals="running")
            await node.go_away()
            await until_slowly(lambda: "chain_unavailable" in str(status()))
            await node.listen()
            await until_slowly(lambda: "chain_unavailable" not in str(status()))
        finally:
            gateway.stop()
