"""A relay that may have missed the use of an invitation admits no further machine with it."""

import pytest

from tests.relay.network.test_invitations import in_step, must
from tests.relay.network.test_relays import host as host
from tests.relay.network.test_relays import pair as pair
from tests.support.hosted_registry import signer
from tests.support.named_network import relay_on
from tests.support.services import valkey

pytestmark = pytest.mark.slow


async def statuses(relay, machine, invitations):
    return [(await relay.claim(signer(f"{machine}{at}"), one.ticket))[0] for at, one in enumerate(invitations)]


@pytest.mark.parametrize("is_named", [True, False])
async def test_a_restore_ends_the_invitations_with_uses_left(tmp_path, is_named):
    backup = str(tmp_path / "backup")
    flags = ("--tls", "off", *(("--network", "acme") if is_named else ("--admission", "ticket")))
    async with valkey(tmp_path / "data") as (server, redis):
        async with relay_on(redis, server.url, tmp_path, *flags) as relay:
            early = await relay.invite("--for", "early", "--once")
            assert await statuses(relay, "early", [early]) == [201]
            limited = [await relay.invite("--for", "porto", "--once")]
            limited += [await relay.invite("--for", "tills", "--names", "till-*", "--uses", "1")] if is_named else []
            unlimited = await relay.invite("--for", "vans", "--reusable")
            await must(relay, "backup", backup)
            assert set(await statuses(relay, "first", limited)) == {201}
        await redis.flushall()
        out = await must(relay, "restore", backup)
        async with relay_on(redis, server.url, tmp_path, *flags) as relay:
            assert set(await statuses(relay, "second", limited)) == {401}
            assert await statuses(relay, "van", [unlimited]) == [201]
            assert await statuses(relay, "early", [early]) == [200]
    ended = out.partition("rmb-relay partner invite):\n")[2].split()
    assert ended[: len(limited)] == ["porto", "tills"][: len(limited)] and ended[len(limited)] != "vans"


async def test_a_promotion_ends_them_if_the_primary_is_lost(pair):
    first, second = pair
    a = first.relay
    once, unlimited = await a.invite("--for", "porto", "--once"), await a.invite("--for", "vans", "--reusable")
    await in_step(a, second.relay)
    await second.stop()
    assert await statuses(a, "first", [once]) == [201]
    await first.stop()
    code, _, advice = await (b := await second.start()).command("promote")
    assert await statuses(b, "second", [once, unlimited]) == [401, 201]
    assert code == 0 and "porto" in advice and "vans" not in advice
