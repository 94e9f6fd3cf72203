"""What one local program can tell its gateway about the services of another."""

import json
import time
from types import SimpleNamespace

import pytest

from rmb_peer.connections.core import frames
from rmb_peer.connections.core.frames import NO_END, Kind
from rmb_peer.gateway.configuration import tunnels
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.gateway.receiving import incoming_openings
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.queues.leasing.leases import LeaseList
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.runtime.configuration.reloads import Reloads, reload_problems
from rmb_peer.runtime.tunnel_reports import Report
from tests.support.endpoints import running_endpoint
from tests.support.gateway_parts import new_calls, new_rules
from tests.support.scripted_relay import scripted_relay


@pytest.fixture
async def openings():
    async with scripted_relay() as relay, running_endpoint(MemoryRegistry(), relay.url) as endpoint:
        yield incoming_openings.IncomingOpenings(endpoint, None, new_calls(time.time))


def is_believed(openings, kind, secret):
    """Announce a worker and end its program. Return whether the worker then counts as stopped."""
    worker = frames.worker_id(b"own")
    openings.from_program("program", None, kind, NO_END._replace(uid=worker, command="db"), memoryview(secret))
    openings.program_ended("program")
    return openings.has_stopped(LeaseList(worker, "0", "db"))


async def test_only_its_own_program_can_report_a_worker_as_stopped(openings):
    assert [is_believed(openings, Kind.RUNS, secret) for secret in (b"", b"other", b"own")] == [False, False, True]


async def test_applications_leave_room_for_the_services_of_the_gateways_login(openings, monkeypatch):
    monkeypatch.setattr(incoming_openings, "SERVICES_MAX", 0)
    assert [is_believed(openings, kind, b"own") for kind in (Kind.RUNS, Kind.ACCEPTS)] == [False, True]


def test_applications_leave_room_for_the_reports_of_the_gateways_login():
    side = new_rules(Reloads(GatewayConfig()), lambda: None).tunnels
    side.is_trusted = lambda program: program == "own"
    programs = [*map(str, range(tunnels.PROCESSES_MAX + 1)), "own"]
    for program in programs:
        side.on_report(program, Report(program, "", "", {program: ""}).encode())
    assert list(side.status()["entries"]) == [*programs[:-2], "own"]
    assert "further reports are ignored" in str(side.status()["problems"])
    side.on_report("0", b"")
    assert side.status()["problems"] == []


@pytest.mark.parametrize(("code", "is_failing"), [(None, False), (400, True), (429, True), (501, True), (504, True)])
async def test_failed_openings_are_reported_until_one_is_accepted(code, is_failing):
    now_s = 1000.0
    calls = new_calls(lambda: now_s)
    end = NO_END._replace(uid=frames.worker_id(b"own"), command="db")
    async with scripted_relay() as relay, running_endpoint(MemoryRegistry(), relay.url) as endpoint:
        openings = incoming_openings.IncomingOpenings(endpoint, SimpleNamespace(note=lambda *_, **__: None), calls)
        sent = []
        openings.from_program("program", lambda head, _: sent.append(head), Kind.ACCEPTS, end, memoryview(b"own"))

        def open_with(code):
            nonlocal now_s
            now_s += 31
            request = Envelope(uid=str(now_s), expiration=30, source={"twin": 7}, request={"command": "db"})
            openings.hand_over(request, b"{}")
            error = code and {"code": code, "message": "no"}
            response = {"ver": 1, "ref": request.uid, "dst": "7", "dat": "", "shm": "", "now": 0, "err": error}
            asked = frames.parse_message(memoryview(sent.pop()))[1]
            openings.from_program("program", None, Kind.RESPONSE, asked, memoryview(json.dumps(response).encode()))
            return [problem.subject for problem in calls.problems()]

        assert [open_with(501) for _ in range(3)] == [[], [], []]
        assert [open_with(502) for _ in range(3)] == [[], [], ["db"]]
        assert open_with(code) == ["db"] * is_failing


def test_a_rejected_reload_warns_of_the_next_start():
    side = new_rules(Reloads(GatewayConfig()), lambda: None).tunnels
    side.on_report("own", Report("own", "", "unknown key", {}).encode())
    advice = [side.status()["problems"][0]["advice"], reload_problems("unknown key")[0][1]]
    assert all("fails the start" in one for one in advice)
