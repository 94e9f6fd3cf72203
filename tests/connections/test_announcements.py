"""What one local program can tell its gateway about the services of another."""

import pytest

from rmb_peer.connections.core import frames
from rmb_peer.connections.core.frames import NO_END, Kind
from rmb_peer.gateway.configuration import tunnels
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.gateway.configuration.live_rules import LiveRules
from rmb_peer.gateway.receiving import incoming_openings
from rmb_peer.queues.leasing.leases import LeaseList
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.runtime.configuration.reloads import Reloads
from rmb_peer.runtime.tunnel_reports import Report
from tests.support.endpoints import running_endpoint
from tests.support.scripted_relay import scripted_relay


@pytest.fixture
async def openings():
    async with scripted_relay() as relay, running_endpoint(MemoryRegistry(), relay.url) as endpoint:
        yield incoming_openings.IncomingOpenings(endpoint, None)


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
    side = LiveRules(Reloads(GatewayConfig()), lambda: None).tunnels
    side.is_trusted = lambda program: program == "own"
    programs = [*map(str, range(tunnels.PROCESSES_MAX + 1)), "own"]
    for program in programs:
        side.on_report(program, Report(program, "", "", {program: ""}).encode())
    assert list(side.status()["entries"]) == [*programs[:-2], "own"]
    assert "further reports are ignored" in str(side.status()["problems"])
    side.on_report("0", b"")
    assert side.status()["problems"] == []
