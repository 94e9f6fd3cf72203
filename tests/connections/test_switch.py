"""Only the gateway of a connection's twin can put frames into it, and only while it is allowed."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from redis.asyncio import Redis

from rmb_peer.connections.core.frames import Side, is_reset
from rmb_peer.connections.listener import Listener
from rmb_peer.protocol.causes import OFFLINE
from rmb_peer.protocol.errors import RefusedByRelay, RequestExpired
from rmb_peer.registry.exclusions import Exclusion
from rmb_peer.registry.memory import MemoryRegistry
from tests.connections.test_guards import FRAME, Local
from tests.support.endpoints import running_endpoint
from tests.support.scripted_relay import scripted_relay
from tests.support.waiting import until


@pytest.mark.parametrize(("sender", "counter"), [("twin", "frame of no connection"), ("session", "frame unusable")])
async def test_a_frame_from_another_sender_does_not_reach_the_caller(sender, counter):
    registry = MemoryRegistry()
    async with (
        scripted_relay() as relay,
        running_endpoint(registry, relay.url) as a,
        running_endpoint(registry, relay.url) as b,
        running_endpoint(registry, relay.url) as c,
    ):
        caller, service, arrivals = Local(a, Side.CALLER, b), Local(b, Side.SERVICE, a), []
        a.on_answer(arrivals.append)
        caller.send()
        (Local(c, Side.SERVICE, a) if sender == "twin" else service).send()
        await until(lambda: arrivals)
        if sender == "session":
            arrivals[0].source = arrivals[0].source._replace(session="program")
        assert caller.switch.takes(arrivals.pop())
        assert (caller.frames, caller.switch.counts[counter]) == ([], 1)
        service.send()
        await until(lambda: arrivals)
        assert caller.switch.takes(arrivals.pop())
        assert caller.frames == [FRAME]


@pytest.mark.parametrize("change", ["rules", "rules, before a review", "caller suspended", "own site suspended"])
async def test_an_open_connection_is_reset_when_access_ends(change):
    registry = MemoryRegistry()
    async with (
        scripted_relay() as relay,
        running_endpoint(registry, relay.url) as a,
        running_endpoint(registry, relay.url) as b,
    ):
        caller, service = Local(a, Side.CALLER, b), Local(b, Side.SERVICE, a)
        allowed = {(a.who.twin_id, "db")}
        b.gate.enforce(replace(b.gate.policy, may_continue=lambda *call: call in allowed))
        service.send()
        assert service.switch.programs() == [service]
        if change.endswith("suspended"):
            twin = (a if change == "caller suspended" else b).who.twin_id
            await b.gate.exclusions.apply([Exclusion(twin, b"", "suspended")])
        else:
            allowed.clear()
            (b.gate.rules_changed if change == "rules" else caller.send)()
        assert [is_reset(frame) for frame in await until(lambda: service.frames)] == [True]
        assert (service.switch.programs(), service.switch.counts["denied"]) == ([], 1)


@pytest.mark.parametrize(
    ("error", "is_dropping"),
    [(RefusedByRelay(0, OFFLINE), False), (RequestExpired("expired"), False), (RefusedByRelay(0, "too fast"), True)],
)
async def test_an_offline_site_is_no_local_overload(error, is_dropping, monkeypatch):
    async with scripted_relay() as relay, running_endpoint(MemoryRegistry(), relay.url) as endpoint, Redis() as unused:
        monkeypatch.setattr(endpoint, "send", lambda draft: draft.failed(error))
        local = Local(endpoint, Side.CALLER, SimpleNamespace(who=SimpleNamespace(twin_id=99)))
        local.send()
        assert local.switch.counts["frame not sent"] == 1
        assert Listener(local.switch, unused, on_report=print).status()["is_dropping"] is is_dropping
