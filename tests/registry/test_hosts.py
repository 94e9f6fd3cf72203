"""A client goes on at another relay only if that keeps the same registry."""

import pytest

from rmb_peer.registry.discovered import DiscoveredRegistry
from rmb_peer.registry.errors import RegistryUnavailable
from tests.support.hosted_registry import Listener, record, scripted_host
from tests.support.waiting import until


@pytest.mark.parametrize(
    ("feed", "other_feed", "moves"), [("px:1", "px:1", True), ("px:1", "px:2", False), ("alone", "alone", False)]
)
async def test_another_relay_stands_in(feed: str, other_feed: str, moves: bool) -> None:
    """Another cluster does not, nor a relay that only gives itself the name of a hosted registry."""
    twin = record("a", 1)
    async with scripted_host() as (first, url), scripted_host() as (second, other_url):
        for host, name in ((first, feed), (second, other_feed)):
            host.answers["GET /.well-known/rmb"] = (200, {"registry": "/registry/v1"})
            host.answers["GET /changes"] = (200, {"feed": name, "next": 1, "twins": [twin.to_json()]})
        first.answers["GET /twins/1"] = (503, {"error": "no majority"})
        second.answers["GET /twins/1"] = (200, twin.to_json())
        registry = DiscoveredRegistry([one.replace("http", "ws") for one in (url, other_url)])
        listener = Listener(registry)
        await until(lambda: listener.heard)
        await listener.stop()
        if moves:
            assert [await registry.get(1), await registry.get(1)] == [twin.twin] * 2
        else:
            with pytest.raises(RegistryUnavailable, match="no majority"):
                await registry.get(1)
        assert first.asked.count("GET /twins/1") == 1
        await registry.close()
