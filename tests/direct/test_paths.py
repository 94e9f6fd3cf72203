"""Requests over two paths, with stand-ins for the direct link and the relays."""

import asyncio

import pytest

from rmb_peer.direct.core import path_choice
from rmb_peer.direct.core.path_choice import Route
from rmb_peer.direct.links import LinkState
from rmb_peer.direct.paths import Paths, avoiding_relays
from rmb_peer.endpoint.answers import ErrorAnswer


class Network:
    """Stands in for `Links` and for the task group. Each path delivers in order, and only while it is not held."""

    def __init__(self, round_trip_ms):
        self.round_trip_ms, self.has_relay, self.offline = round_trip_ms, True, False
        self.arrived, self.free = [], {route: asyncio.Event() for route in Route}
        for free in self.free.values():
            free.set()
        self.paths = Paths(self, self.relays, lambda: self.has_relay, "ping", self)

    def create_task(self, work):
        work.close()

    def is_open(self, peer):
        return True

    def state(self, peer):
        return LinkState(True, self.round_trip_ms)

    async def carry(self, route, command):
        await self.free[route].wait()
        self.arrived.append(command)
        return route.encode()

    async def ask(self, peer, command, payload, timeout_s):
        return await self.carry(Route.DIRECT, command)

    async def relays(self, peer, command, payload, timeout_s):
        if self.offline:
            raise ErrorAnswer(404, "offline")
        return await self.carry(Route.RELAY, command)

    async def route_of(self, command="get", *, is_ordered=False):
        return Route((await self.paths.ask(7, command, b"", 30, is_ordered=is_ordered)).decode())


async def turns():
    for _ in range(10):
        await asyncio.sleep(0)


async def test_ordered_requests_do_not_overtake_when_the_path_changes():
    network = Network(80)
    network.free[Route.RELAY].clear()
    requests = [asyncio.create_task(network.route_of("1", is_ordered=True))]
    await turns()
    network.round_trip_ms = 0
    requests += [asyncio.create_task(network.route_of(command, is_ordered=True)) for command in "23"]
    await turns()
    assert not network.arrived
    network.free[Route.RELAY].set()
    assert await asyncio.gather(*requests) == [Route.RELAY, Route.DIRECT, Route.DIRECT]
    assert network.arrived == ["1", "ping", "2", "3"]


async def test_a_stalled_direct_request_is_repeated_through_relays(monkeypatch):
    monkeypatch.setattr(path_choice, "_STALL_S", 0.001)
    network = Network(5)
    network.free[Route.DIRECT].clear()
    assert await network.route_of() is Route.RELAY
    assert network.paths.in_use(7) == (Route.RELAY, "a response was late on the direct link")


@pytest.mark.parametrize(("has_relay", "offline"), [(False, False), (True, True)])
async def test_the_direct_link_is_used_when_either_side_has_no_relay(has_relay, offline):
    network = Network(80)
    assert await network.route_of(is_ordered=True) is Route.RELAY
    network.has_relay, network.offline = has_relay, offline
    assert await network.route_of(is_ordered=True) is Route.DIRECT
    assert network.paths.in_use(7) == (Route.DIRECT, "the relays do not reach the peer")


async def test_what_is_too_large_for_relays_stays_on_the_direct_link():
    network = Network(80)
    with avoiding_relays(True):
        assert await asyncio.create_task(network.route_of()) is Route.DIRECT
    assert await network.route_of() is Route.RELAY
