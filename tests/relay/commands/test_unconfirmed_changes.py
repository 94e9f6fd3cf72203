"""A command that changes something waits for as many replicas as the relay does, even with only `--redis`."""

import pytest

from tests.support.named_network import relay_on
from tests.support.replicated import replicated


@pytest.mark.slow
async def test_a_change_that_no_replica_has_is_not_reported_as_done(tmp_path):
    async with replicated(tmp_path / "redis") as servers:
        place = servers.primary.client, f"redis://127.0.0.1:{servers.primary.port}", tmp_path, "--network=acme"
        async with relay_on(*place, "--tls=off", "--redis-replicas=1") as relay:
            await relay.join("porto")
        servers.hold()
        code, _, errors = await relay.command("remove", "porto")
        assert code == 1 and "replica" in errors
        for words in ("sites", "history", "relays", "group list", "twins list", "federation list", "invite --list"):
            assert (await relay.command(*words.split()))[0] == 0
        relay.redis_url += "?replicas=0"
        await relay.invite("--for=faro")
        async with relay_on(*place, "--tls=off") as relay:
            assert (await relay.command("remove", "porto"))[0] == 0
