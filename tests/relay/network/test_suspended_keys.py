"""A suspended site can get rid of a stolen key before it is admitted again."""

import time
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

from rmb_peer.protocol.twin_record import sign_twin
from rmb_peer.protocol.working_keys import with_new_key, with_new_root, without_keys
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.network.registry import NetworkRegistry
from tests.support.hosted_registry import signer
from tests.support.named_network import named_relay

pytestmark = pytest.mark.slow


async def test_the_root_key_of_a_suspended_site_changes_its_keys_and_nothing_else(tmp_path):
    async with named_relay(tmp_path) as relay:
        hq = await relay.join("hq")
        shop, root = await relay.join("shop")
        await relay.command("twins", "suspend", "shop")
        await relay.live.sync()
        working = signer("working")
        new_root = signer("new root")
        now_s = int(time.time())
        credentials = Credentials(root, [relay.url], lambda _: None)
        registry = NetworkRegistry(relay.live.network.key, [relay.url], credentials=credentials)
        async with AsyncExitStack() as stack:
            stack.push_async_callback(registry.close)
            twin = with_new_key(await registry.get_by_account(root.account), working, now_s, now_s + 3600, None)
            await registry.put_keys(sign_twin(twin, root))
            assert (await relay.request("GET", f"/network/sites/{shop}", key=working))[0] == 401
            assert (await relay.request("GET", f"/network/sites/{hq.id}", key=root))[0] == 401
            twin = without_keys(twin, {working.account}, now_s)
            await registry.put_keys(sign_twin(twin, root))
        moved = replace(twin, relays=frozenset({"other.test"}), version=twin.version + 1)
        assert (await relay.request("PUT", f"/twins/{shop}", sign_twin(moved, root).to_json()))[0] == 401
        heir = with_new_root(moved, root, new_root.account, None, now_s)  # a restore may have lost both changes
        assert (await relay.request("PUT", f"/twins/{shop}", sign_twin(heir, new_root).to_json()))[0] == 200
        assert (await relay.request("GET", f"/network/sites/{hq.id}", key=new_root))[0] == 401
