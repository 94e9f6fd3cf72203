"""A gateway without a settings file keeps its pins if its Redis loses them."""

import pytest

from rmb_peer.registry.known_twins import KNOWN_TWINS
from tests.support.processes import with_constants
from tests.support.programs import GatewayProgram, RelayProgram, new_secret, running
from tests.support.services import valkey
from tests.support.waiting import until

pytestmark = [pytest.mark.release, pytest.mark.real_start]

REMOTE = {"rmb_peer.gateway.identity.state_pins.is_loopback_host": "lambda host: False"}


async def test_lost_pins_come_back_from_the_state_directory(tmp_path):
    async with running(RelayProgram(tmp_path / "relay")) as relay, valkey(tmp_path) as (server, redis):
        gateway = GatewayProgram([relay.url], server.url, new_secret(), "--allow", "1:*")
        gateway._env.update(with_constants(tmp_path, REMOTE), XDG_STATE_HOME=str(tmp_path / "state"))
        async with running(gateway):
            await until(lambda: redis.hlen(KNOWN_TWINS))
            await redis.hset(KNOWN_TWINS, f"7 {relay.url}", "a peer's pin")
        await redis.flushall()
        async with running(gateway):
            assert await redis.hget(KNOWN_TWINS, f"7 {relay.url}") == b"a peer's pin"
