"""Real gateways while the relay's operator suspends, resumes and deletes one of their sites."""

import asyncio

import pytest

from rmb_peer.commands import doctor, status
from rmb_peer.sdk import CallError, Client, Service
from tests.sdk.test_service import serving
from tests.support.processes import run_here
from tests.support.programs import network, new_secret, site
from tests.support.topics import HTTP, joined, subscribe, until_counted
from tests.support.waiting import PATIENCE_S

pytestmark = pytest.mark.slow


def endless_service(place, closed):
    service = Service(place.store.url)

    @service.command("endless")
    async def endless(request):
        try:
            while True:
                yield b"1"
                await asyncio.sleep(0.05)  # the pace of the stream
        finally:
            closed.set()

    return serving(service)


async def test_suspension_resumption_and_deletion(tmp_path):
    secret, closed = new_secret(), asyncio.Event()
    async with (
        network(tmp_path, HTTP) as net,
        site(tmp_path / "shop", [net.relay.url], secret=secret) as shop,
        Client((office := net.sites[0]).store.url) as client,
        Client(shop.store.url) as shop_client,
    ):
        for place in (office, shop):
            await subscribe(place, "news")
        await joined(office, shop, topic="news")
        async with endless_service(office, closed), asyncio.timeout(PATIENCE_S):
            outgoing = aiter(shop_client.stream(office.twin, "endless", timeout_s=600))
            incoming = aiter(client.stream(shop.twin, "endless", timeout_s=600))
            first_parts = asyncio.gather(anext(outgoing), anext(incoming))
            await shop.respond(await shop.pop("msgbus.endless"), more=True)
            await first_parts
            await net.relay.change_twin("suspend", shop.twin)
            with pytest.raises(CallError, match=f"twin {shop.twin} is suspended"):
                [_ async for _ in incoming]
            await closed.wait()
            await outgoing.aclose()
        await until_counted(lambda counts: not counts["neighbors"], office)
        await shop.gateway.event("this site can neither send nor receive")

        await net.relay.change_twin("resume", shop.twin)
        await office.gateway.event("the registry lists twins as active")
        await client.call(shop.twin, "rmb.version", timeout_s=30)  # less than the relay's reconnect delay

        await net.relay.change_twin("delete", shop.twin)
        await office.gateway.event("the registry lists twins as deleted")
        await shop.gateway.event("this site was deleted, and does not register again")
        await shop.gateway.kill()
        await shop.gateway.start()
        await shop.gateway.event("this site was deleted, and does not register again")
        flags = ("--redis", shop.store.url)
        async with asyncio.timeout(PATIENCE_S):
            while b"This site is shut out" not in (await run_here(status.main, *flags)).out:
                await asyncio.sleep(0.05)  # polls what the gateway publishes
        shown = await run_here(doctor.main, *flags, "--relay", net.relay.url, env={"RMB_MNEMONIC": secret})
        assert shown.code != 0 and f"twin {shop.twin} was deleted" in shown.out.decode()

        await net.relay.stop()
        await office.gateway.stop()
        await office.gateway.start()
        with pytest.raises(CallError, match=f"twin {shop.twin} was deleted"):
            await client.call(shop.twin, "rmb.version", timeout_s=60)
