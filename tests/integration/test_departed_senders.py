"""What a site has sent before it lost access does not reach a service that starts afterwards."""

from contextlib import AsyncExitStack

import pytest

from rmb_peer.durable.keys import AWAITED_DEADLINES
from rmb_peer.queues.keys import DEAD
from tests.integration.test_network_groups import Network
from tests.integration.test_partner_names import run
from tests.support.partners import partner_networks
from tests.support.processes import run_peer
from tests.support.stepped_sites import EVERY_ENDING
from tests.support.waiting import until

pytestmark = pytest.mark.slow

LIST = "msgbus.stock.set"


@pytest.mark.release
async def test_waiting_requests_become_dead_letters(tmp_path):
    async def has(waiting, dead):
        await until(lambda: hub.redis.llen(LIST), equals=waiting)
        # If the partnership ends before the guest gets its error, that response is recorded too.
        letters = [fields for _, fields in await hub.redis.xrange(DEAD) if fields[b"group"] != b"durable-response"]
        assert len(letters) == dead

    async def retry():
        return (await run_peer("dead", "retry", *EVERY_ENDING, "--redis", hub.store.url)).code

    async with partner_networks(tmp_path) as (acme, globex), AsyncExitStack() as stack:
        ours, theirs = Network(acme, tmp_path, stack), Network(globex, tmp_path, stack)
        hub = await ours.site("hub", "--metered", "--allow", "*:*", "--allow", "*@globex:*")
        faro, guest = await ours.site("faro"), await theirs.site("guest")
        await run(ours, "partner", "share", "globex", "hub")
        await run(theirs, "partner", "share", "acme", "guest")
        await until(lambda: all(relay.live.directory.partners.guests for relay in (acme, globex)))
        await guest.push("hub@acme", cmd="stock.set", keep=600, exp=600)
        await faro.push(hub.twin, cmd="stock.set", exp=600)
        await has(waiting=2, dead=0)

        await run(ours, "twins", "suspend", "faro")
        await run(ours, "partner", "unshare", "globex", "hub")
        await has(waiting=1, dead=1)
        assert await retry() == 1
        await run(ours, "partner", "share", "globex", "hub")
        await until(retry, equals=0)
        await has(waiting=2, dead=0)

        await run(ours, "partner", "end", "globex")
        await has(waiting=1, dead=1)

        await hub.gateway.stop()
        await run(ours, "remove", "faro")
        await hub.gateway.start()
        await has(waiting=0, dead=2)


async def test_a_removal_does_not_scan_the_stored_directory(tmp_path):
    async with partner_networks(tmp_path) as (acme, _), AsyncExitStack() as stack:
        ours = Network(acme, tmp_path, stack)
        hub = await ours.site("hub", "--allow", "*:*")
        faro = await ours.site("faro")
        await faro.push(hub.twin, cmd="stock.set", exp=600)
        await until(lambda: hub.redis.llen(LIST))
        async with hub.redis.monitor() as monitor:
            await run(ours, "remove", "faro")
            while not (command := (await monitor.next_command())["command"]).startswith(f"XADD {DEAD} "):
                assert not (command.startswith("HSCAN") and " void " in command)


@pytest.mark.release
async def test_a_sender_that_missed_its_unsharing_gets_an_error(tmp_path):
    async with partner_networks(tmp_path) as (acme, globex), AsyncExitStack() as stack:
        ours = Network(acme, tmp_path, stack)
        theirs = Network(globex, tmp_path, stack)
        hub = await ours.site("hub", "--allow", "*@globex:*")
        guest = await theirs.site("guest")
        await run(ours, "partner", "share", "globex", "hub")
        await run(theirs, "partner", "share", "acme", "guest")
        await until(lambda: all(relay.live.directory.partners.guests for relay in (acme, globex)))
        await guest.push("hub@acme", cmd="stock.set", keep=600, exp=600, ret="outcome")
        await until(lambda: guest.redis.exists(AWAITED_DEADLINES))
        await guest.gateway.stop()

        await run(theirs, "partner", "unshare", "acme", "guest")
        await until(lambda: hub.redis.xlen(DEAD))
        await hub.gateway.stop()
        await run(theirs, "partner", "share", "acme", "guest")
        await hub.gateway.start()
        await guest.gateway.start()

        error = (await guest.pop("outcome"))["err"]
        assert error["code"] == 403
        assert "dead letter" in error["message"]
        assert not await hub.redis.exists(LIST)
