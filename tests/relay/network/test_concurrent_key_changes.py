"""Of two changes that build on one version of a site's record, the primary takes only the first."""

import pytest

from rmb_peer.protocol.twin_record import SignedTwin, sign_twin
from rmb_peer.protocol.working_keys import with_new_key
from tests.relay.network.test_relays import host as host
from tests.relay.network.test_relays import pair as pair
from tests.support.hosted_registry import signer

pytestmark = [pytest.mark.slow, pytest.mark.release]


async def test_another_relay_passes_the_condition_on(pair):
    a, b = (one.relay for one in pair)
    shop, root = await a.join("shop")
    twin = SignedTwin.from_json((await a.request("GET", f"/twins/{shop}", key=root))[1]).twin
    for now_s, follows, status in ((1000, twin.version, 200), (2000, twin.version, 409), (3000, "x", 400)):
        record = sign_twin(with_new_key(twin, signer(str(now_s)), now_s, 2**32), root)
        assert (await b.request("PUT", f"/twins/{shop}", record.to_json() | {"follows": follows}))[0] == status
