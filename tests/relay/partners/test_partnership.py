"""Two networks become partners, share sites, and part."""

import pytest

from tests.support.partners import partner_command, partner_networks, share
from tests.support.waiting import until

pytestmark = pytest.mark.slow


async def test_a_shared_site_is_known_only_to_shared_sites_and_only_until_the_end(tmp_path):
    async with partner_networks(tmp_path) as (acme, globex):
        warehouse, purchasing = await acme.join("warehouse"), await globex.join("purchasing")
        path, partners = f"/network/sites/{warehouse.id}", globex.live.directory.partners
        await share(acme, globex, warehouse)
        assert partners.full_name(warehouse.id) == "warehouse@acme"
        assert (await globex.app.network.links.records.get(warehouse.id)).account == warehouse.signer.account
        status, body = await globex.request("GET", path, key=purchasing.signer)
        assert (status, body["absent"]) == (404, True)
        assert "rmb-relay partner share acme" in body["error"]

        await share(globex, acme, purchasing)
        status, body = await globex.request("GET", path, key=purchasing.signer)
        assert (status, body["twin"]["id"], body["named"]) == (200, warehouse.id, False)
        assert (await globex.request("GET", f"/twins/{warehouse.id}", key=purchasing.signer))[0] == 404
        assert (await globex.request("GET", f"/twins/{purchasing.id}", key=warehouse.signer))[0] == 401

        await partner_command(acme, "end", "globex")
        await until(lambda: not partners.is_active(acme.live.network.key))
        assert "has ended" in (await globex.request("GET", path, key=purchasing.signer))[1]["error"]
