"""A gateway whose store refuses every write while it starts."""

import asyncio
from pathlib import Path

import pytest

from rmb_peer.gateway.app import Gateway
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.gateway.identity import own_record
from rmb_peer.protocol.twin import Twin
from rmb_peer.queues import keys
from rmb_peer.registry.persistent_cache import encode_twin
from tests.support.gateways import new_identity
from tests.support.ports import CLOSED
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S, until


async def test_a_gateway_that_waits_for_its_store_can_be_stopped(tmp_path: Path) -> None:
    """Its record is known, Redis rejects a write: told to stop, it ends instead of waiting for ever."""
    identity = new_identity()
    twin = Twin(1, identity.account, frozenset({"localhost"}), identity.public_key, 0)
    twins = tmp_path / "twins.toml"
    twins.write_text(
        f'[[twins]]\nid = 1\naccount = "0x{twin.account.hex()}"\nrelays = ["localhost"]\n'
        f'pk = "{identity.public_key.hex()}"\n'
    )
    async with valkey(tmp_path / "store", port=0) as (store, redis):
        await redis.set(keys.OWN_RECORD, encode_twin(twin, f"file:{twins}"))
        await redis.execute_command("ACL", "SETUSER", "default", "-hset")
        config = GatewayConfig(
            key_type="ed25519",
            redis=store.url,
            relay=(f"ws://127.0.0.1:{CLOSED}",),
            registry=f"file:{twins}",
            no_update=True,
        )
        gateway = Gateway(config, identity)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(own_record, "KNOWN_TIMEOUT_S", 0.0)
            running = asyncio.create_task(gateway.run())
            await until(lambda: gateway.twin is not None)
        try:
            gateway.stop()
            done, _ = await asyncio.wait({running}, timeout=PATIENCE_S)
            assert done
            running.result()
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)
