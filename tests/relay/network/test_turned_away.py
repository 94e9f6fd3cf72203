"""The relay reports the machines that it keeps out."""

import pytest

from relay.network import turned_away
from rmb_peer.protocol.fingerprint import fingerprint
from rmb_peer.runtime.logs import _fields
from tests.support.hosted_registry import signer
from tests.support.named_network import named_relay

pytestmark = pytest.mark.slow


async def test_each_rejection_is_counted_and_a_limited_number_of_keys_is_logged(tmp_path, caplog, monkeypatch):
    def logged(text, field):
        return [_fields(record)[field] for record in caplog.records if text in record.message]

    monkeypatch.setattr(turned_away, "LINES_MAX", 2)
    async with named_relay(tmp_path) as relay:
        await relay.join("shop-1")
        await relay.command("twins", "suspend", "shop-1")
        await relay.live.sync()
        ticket = (await relay.invite("--names", "shop-*", "--uses", "5")).ticket
        for _ in range(2):
            assert (await relay.claim(signer("again"), ticket, "shop-1"))[0] == 409
        for name in ("shop-1", "a", "a", "b", "c"):
            assert (await relay.request("GET", "/network/digests", key=signer(name)))[0] == 401
        assert (await relay.request("GET", "/network/digests"))[0] == 401
        assert relay.app.network.served.metrics.refusals == {"join": 2, "unknown_site": 4}
    assert logged("cannot join", "site") == ["shop-1"]
    assert logged("does not list", "fingerprint") == [fingerprint(signer(name).account) for name in "ab"]
