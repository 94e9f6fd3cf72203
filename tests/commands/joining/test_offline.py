"""`rmb-peer join --offline` writes a site directory, and leaves the registration to the gateway."""

import pytest

from rmb_peer.commands import join
from tests.commands.joining.test_network import gateway
from tests.support.named_network import named_relay
from tests.support.processes import run_here


@pytest.mark.slow
async def test_the_gateway_joins_when_it_starts(tmp_path):
    async with named_relay(tmp_path / "relay") as relay:
        invitation = (await relay.invite("--for", "porto", "--once")).text()
        redis = relay.redis_url.partition("?")[0] + "?db=1"
        await run_here(join.main, invitation, "--offline", "--folder", str(tmp_path / "site"), "--redis", redis)
        assert "porto" not in (await relay.command("sites", "--json"))[1]
        async with gateway(tmp_path / "site"):
            assert "porto" in (await relay.command("sites", "--json"))[1]
