"""A durable message or response reaches only the account that it was accepted for, even if its id is reused."""

import pytest

from rmb_peer.commands import dead
from rmb_peer.durable import keys as durable_keys
from rmb_peer.protocol.pb.durable_pb2 import Record
from rmb_peer.queues import keys
from tests.support.processes import run_here, run_peer
from tests.support.programs import RelayProgram, running, site
from tests.support.waiting import until

ED25519 = ("-k", "ed25519")


async def as_format_1(redis):
    """Remove the accounts from the waiting messages."""
    for name in await redis.keys(durable_keys.MESSAGE_PREFIX + "*"):
        record = Record.FromString(await redis.get(name))
        record.ClearField("account")
        await redis.set(name, record.SerializeToString())
    for name in await redis.keys(durable_keys.STATE_PREFIX + "*"):
        await redis.hdel(name, "account")


@pytest.mark.slow
async def test_the_next_holder_of_a_twin_id_gets_nothing_that_waited_for_the_former_one(tmp_path):
    async with running(old := RelayProgram(tmp_path / "old")), site(tmp_path / "a", [old.url], *ED25519) as a:
        async with site(tmp_path / "b", [old.url], *ED25519) as b:
            await b.push(a.twin, keep=3600, exp=1800)
            request = await a.pop("msgbus.test.echo")
        await a.push(b.twin, keep=3600, one_way=True)
        await until(lambda: a.redis.zcard(durable_keys.DEADLINES), equals=1)
        await a.gateway.kill()
        await as_format_1(a.redis)
        await old.kill()
        await a.gateway.start()  # without a registry
        await a.push(b.twin, keep=3600, one_way=True, ordering_key="new")
        await until(lambda: a.redis.hget(f"{durable_keys.STATE_PREFIX}{b.twin}", "account"))
        await until(lambda: a.redis.zcard(durable_keys.DEADLINES), equals=2)
        await a.gateway.kill()
        assert (await run_peer("twin", "accept", "--all", "--redis", a.store.url)).code == 0

        async with running(new := RelayProgram(tmp_path / "new", port=old.port)):
            await a.gateway.start()
            await a.gateway.connected()
            async with site(tmp_path / "c", [new.url], *ED25519) as c:
                assert c.twin == b.twin
                await a.respond(request)
                errors = [entry["err"] for entry in await a.pop_all(2)]
                assert [(one["code"], "another account" in one["message"]) for one in errors] == [(410, True)] * 2
                await until(lambda: a.redis.xlen(keys.DEAD), equals=3)  # with the response
                assert not await c.redis.exists("msgbus.test.echo")
                await run_here(dead.main, "retry", "--all", "--may-be-done", "--redis", a.store.url)
                await c.pop_all(2, "msgbus.test.echo")
