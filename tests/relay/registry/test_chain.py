"""A relay in this process whose registry is the stand-in node of tfchain."""

import asyncio
import time
from pathlib import Path

import pytest
from websockets.asyncio.client import connect

from relay.app import RelayApp
from relay.registry import chain_feed
from relay.settings.config import RelayConfig
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.token import make_token
from rmb_peer.registry.tfchain import node_watch, registry
from tests.support.chain import needs_chain_data, stand_in_node
from tests.support.hosted_registry import signer
from tests.support.relay import ALONE, receive, receive_error, request, send
from tests.support.waiting import NEVER_S, PATIENCE_S, until

pytestmark = needs_chain_data


@pytest.mark.slow
async def test_twins_of_the_chain_sign_in_and_move_away(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Records come from the chain; a change reaches the relay by its event, without a question; so does one while the
    node was away."""
    monkeypatch.setattr(registry, "USUAL", node_watch.Pace(NEVER_S, NEVER_S, NEVER_S))  # queries are counted below
    async with stand_in_node() as node:
        a, b = [node.put_twin(signer(name).account, relay="relay.test") for name in "ab"]
        config = RelayConfig(
            domains=("relay.test",),
            substrate=(node.url,),
            listen_host="127.0.0.1",
            listen_port=0,
            data_folder=tmp_path,
            federation=ALONE,
        )
        async with RelayApp(config) as app:
            await until(lambda: app.metrics.chain_block == node.best.number)
            token = make_token(signer("a"), Address(a.id), int(time.time()))
            async with connect(f"{app.url}/?{token}", compression=None, open_timeout=PATIENCE_S) as client:
                await send(client, request(a.id, a.id, "to myself"))
                assert (await receive(client)).uid == "to myself"
                await send(client, request(a.id, b.id, "kept", tags="fail-fast"))
                assert await receive_error(client) == "destination offline"
                node.put_twin(b.account, relay="one.test")
                await until(lambda: app.metrics.chain_updated == 1)
                questions = node.faults.asked.count("state_queryStorageAt")
                await send(client, request(a.id, b.id))
                assert "one.test" in await receive_error(client)
                assert node.faults.asked.count("state_queryStorageAt") == questions
                await node.go_away()
                node.put_twin(b.account, relay="two.test")
                await until(lambda: app.metrics.chain_reconnecting)
                await node.listen()
                await until(lambda: app.metrics.chain_block == node.best.number)
                await send(client, request(a.id, b.id))
                assert "two.test" in await receive_error(client)
                assert app.metrics.chain_reconnects > 0
                await until(lambda: not app.metrics.chain_reconnecting)  # said after the blocks, by another thread


@pytest.mark.slow
async def test_a_relay_starts_without_its_chain(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It waits for the chain in the background, reports that, and serves when the chain is there."""
    monkeypatch.setattr(registry, "USUAL", node_watch.Pace(0, 0.05, NEVER_S))
    monkeypatch.setattr(node_watch, "OUTAGE_S", 0)
    async with stand_in_node() as node:
        a = node.put_twin(signer("a").account, relay="relay.test")
        await node.go_away()
        config = RelayConfig(
            domains=("relay.test",), registry=node.url, listen_host="127.0.0.1", listen_port=0, data_folder=tmp_path
        )
        async with RelayApp(config) as app:
            await until(lambda: app.metrics.chain_reconnects > 0)
            await until(lambda: b'code="chain_unavailable"' in app.metrics.text())
            await node.listen()
            await until(lambda: b'code="chain_unavailable"' not in app.metrics.text())
            await until(lambda: app.metrics.chain_block == node.best.number)
            token = make_token(signer("a"), Address(a.id), int(time.time()))
            async with connect(f"{app.url}/?{token}", compression=None, open_timeout=PATIENCE_S) as client:
                await send(client, request(a.id, a.id, "here"))
                assert (await receive(client)).uid == "here"


@pytest.mark.slow
async def test_a_transfer_in_skipped_blocks_ends_the_session(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chain_feed, "REREAD_PAUSE_S", 0.05)
    async with stand_in_node() as node:
        twin = node.put_twin(signer("a").account, relay="relay.test")
        config = RelayConfig(
            domains=("relay.test",),
            substrate=(node.url,),
            listen_host="127.0.0.1",
            listen_port=0,
            data_folder=tmp_path,
            catchup_blocks_max=2,
        )
        async with RelayApp(config) as app:
            await until(lambda: app.metrics.chain_block == node.best.number)
            token = make_token(signer("a"), Address(twin.id), int(time.time()))
            async with connect(f"{app.url}/?{token}", compression=None, open_timeout=PATIENCE_S) as client:
                await node.go_away()
                node.transfer_twin(twin.id, signer("buyer").account)
                node.produce(10)
                await node.listen()
                await asyncio.wait_for(client.wait_closed(), PATIENCE_S)
                assert app.metrics.chain_updated == 0
