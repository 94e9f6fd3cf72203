"""A clock difference that is too small to be reported must not cut a site off from its topics."""

from types import SimpleNamespace

from rmb_peer.gossip.envelopes import RelayRoute
from rmb_peer.protocol.lifetime import ttl_s


def test_gossip_from_a_clock_that_is_a_minute_behind_has_time_to_travel():
    drafts = []
    endpoint = SimpleNamespace(on_request=lambda *_: None, expect=lambda *_: None, send=drafts.append)
    RelayRoute(endpoint, arrived=None, lost=None, dated=None).send(7, b"", lambda: None)
    assert ttl_s(1000 - 60, drafts[0].envelope.expiration, 1010)
