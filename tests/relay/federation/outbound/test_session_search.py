"""The search for a session spends little time on a relay that does not respond."""

import asyncio
from unittest.mock import AsyncMock, Mock

from relay.federation.outbound import session_search
from relay.federation.outbound.transport import Accepted, Rejected, TryAgain
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.twin import Twin


async def test_a_silent_relay_is_asked_last_and_rarely(monkeypatch):
    monkeypatch.setattr(session_search, "PROBES_MAX", 2)
    results = {"a.test": TryAgain("timeout", ""), "b.test": Rejected("offline", "")}
    asked = []
    now_s = 1000.0

    async def post(name, _):
        asked.append(name)
        await asyncio.sleep(0)
        return results[name]

    async def probed(sessions):
        asked.clear()
        await asyncio.gather(*(search._search(Address(9, str(number))) for number in range(sessions)))
        return asked

    here = AsyncMock()
    here.delivery.absence_listeners = []
    here.delivery.connected_anywhere.return_value = False
    lookup = Mock(get=AsyncMock(return_value=Twin(9, bytes(32), frozenset(results), None)))
    candidates = Mock(permitted=lambda _: sorted(results))
    search = session_search.SessionSearch(here, AsyncMock(), candidates, lookup, post, lambda: now_s)
    assert (await probed(10)).count("a.test") == 2
    now_s += 60
    assert (await probed(10)).count("a.test") == 1
    now_s += 60
    results["b.test"] = Accepted()
    assert await probed(1) == ["b.test"]
    results["a.test"] = results["b.test"] = Rejected("offline", "")
    assert await probed(1) == ["b.test", "a.test"]
    assert (await probed(10)).count("a.test") == 10
