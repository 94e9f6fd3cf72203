"""Calls are counted per command, and judged by how they end."""

from itertools import count
from types import SimpleNamespace

import pytest
from prometheus_client.parser import text_string_to_metric_families

from rmb_peer.connections.core.frames import SCHEMA
from rmb_peer.gateway.message_path import _count_denied
from rmb_peer.gateway.monitoring.caller_failures import DENIAL_REPORTED_S
from rmb_peer.gateway.monitoring.command_calls import COMMANDS_MAX, NOT_TAKEN, OTHER, failure_of
from rmb_peer.monitoring.failure_run import REPORTED_S, SPAN_S_MIN
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.runtime.problems import is_healthy
from tests.support.gateway_parts import new_calls

_MARKS = map(str, count())


class Site:
    def __init__(self):
        self.now_s = 1000.0
        self.calls = new_calls(lambda: self.now_s)

    def begin(self, command="stock", life_s=20):
        self.now_s += 1
        self.calls.began(command, mark := next(_MARKS), life_s)
        return mark

    def respond(self, code=None, command="stock", times=1, pause_s=SPAN_S_MIN):
        for _ in range(times):
            self.now_s += pause_s
            mark = self.begin(command)
            self.now_s += 0.25
            self.calls.ended(mark, None if code is None else failure_of(code), by_worker=True)

    def wait(self, seconds):
        self.now_s += seconds
        self.calls.expire()

    def failing(self):
        return [problem.subject for problem in self.calls.problems()]

    def metric(self, name):
        families = text_string_to_metric_families("\n".join(self.calls.metrics()))
        samples = [one for family in families for one in family.samples if one.name == f"rmb_gateway_command_{name}"]
        return {one.labels["command"]: one.value for one in samples}


@pytest.fixture
def site():
    return Site()


@pytest.mark.parametrize("code", [0, 1, 102, 255, 500, 502, 599])
def test_the_third_failure_is_a_problem_and_one_success_clears_it(site, code):
    site.respond(code, times=2)
    assert site.failing() == []
    site.respond(code)
    site.respond(command="price")
    assert site.failing() == ["stock"]
    assert not is_healthy(site.calls.problems())
    site.respond()
    site.respond(code, times=2)
    assert site.failing() == []


@pytest.mark.parametrize("code", [256, 400, 404, 499, 600])
def test_an_own_answer_of_the_service_is_a_success(site, code):
    site.respond(500, times=3)
    site.respond(code, times=3)
    assert (site.failing(), site.metric("failures_total")["stock"]) == ([], 3)


def test_a_burst_of_failures_is_reported_only_if_it_continues_even_after_a_restart(site):
    site.respond(500, times=3)
    site.respond()
    site.respond(500, times=10, pause_s=0)
    site.wait(SPAN_S_MIN)
    assert site.failing() == []
    dumped = site.calls.dump()
    site.calls = new_calls(lambda: site.now_s)
    site.calls.restore(dumped)
    assert site.failing() == []
    site.respond(500, pause_s=0)
    assert site.failing() == ["stock"]


def test_rare_timeouts_are_reported_without_a_gap_until_the_calls_stop(site):
    site.respond()
    for number in range(1, 10):
        site.begin()
        for _ in range(40):
            site.wait(1)
            assert site.failing() or number <= 3
    site.wait(REPORTED_S - 20)
    assert site.failing()
    site.wait(1)
    assert not site.failing()


def test_a_late_response_neither_counts_again_nor_clears(site):
    site.respond()
    marks = []
    for _ in range(3):
        marks.append(site.begin())
        site.wait(SPAN_S_MIN)
    site.calls.ended(marks[0], None, by_worker=True)
    assert (site.failing(), site.metric("calls_total")["stock"]) == (["stock"], 4)


def test_timeouts_of_calls_before_a_success_raise_nothing(site):
    for _ in range(3):
        site.begin(life_s=600)
        site.wait(SPAN_S_MIN)
    site.respond()
    for _ in range(10):
        site.wait(SPAN_S_MIN)
    assert (site.failing(), site.metric("failures_total")["stock"]) == ([], 3)


def test_failures_count_after_the_clock_was_set_back(site):
    site.respond()
    site.wait(-3600)
    site.respond(500, times=3)
    assert site.failing() == ["stock"]


def test_made_up_commands_raise_nothing_and_share_one_series(site):
    site.respond(times=2)
    for number in range(2 * COMMANDS_MAX):
        site.begin(f"made.up.{number}")
        site.begin("stok")
        site.calls.denied("stok", "hq")
    site.wait(21)
    assert site.failing() == []
    assert len(site.calls.unknown) == COMMANDS_MAX
    assert site.metric("calls_total") == site.metric("duration_seconds_count") == {"stock": 2, OTHER: 6 * COMMANDS_MAX}
    assert site.metric("failures_total") == {"stock": 0, OTHER: 6 * COMMANDS_MAX}
    assert site.metric("duration_seconds_sum")["stock"] == 0.5


def test_the_least_recently_called_command_makes_room(site):
    for number in range(COMMANDS_MAX):
        site.respond(command=f"job{number}")
        site.respond()
    assert site.metric("calls_total").keys() == {"stock", OTHER, *(f"job{n}" for n in range(1, COMMANDS_MAX))}


def test_a_restart_keeps_the_served_and_the_failing_commands(site):
    site.respond(command="price")
    site.respond(500, times=3)
    dumped = site.calls.dump()
    site.respond(command="price")
    assert site.calls.dump() == dumped, "successful calls cause no writes"
    again = Site()
    again.calls.restore(dumped)
    assert list(again.calls.problems()) == list(site.calls.problems())
    assert again.metric("calls_total") == {"price": 0, "stock": 0, OTHER: 0}


@pytest.mark.parametrize(
    ("in_network", "guests", "failing"), [(True, (), ["stock"]), (True, (7,), []), (False, (), [])]
)
def test_only_the_denied_calls_of_own_sites_count(site, in_network, guests, failing):
    site.respond()
    gate = SimpleNamespace(in_network=in_network, guests=SimpleNamespace(ids=guests))
    request = Envelope(source={"twin": 7}, request={"command": "stock"})
    for _ in range(3):
        site.wait(SPAN_S_MIN)
        _count_denied(site.calls, gate, SimpleNamespace(peek_name=lambda _: None), request)
    assert site.failing() == failing


def deny_connections(site, command="stock", guests=(), times=3):
    gate = SimpleNamespace(in_network=True, guests=SimpleNamespace(ids=guests))
    request = Envelope(source={"twin": 7}, request={"command": command}, schema=SCHEMA)
    for _ in range(times):
        site.wait(SPAN_S_MIN)
        _count_denied(site.calls, gate, SimpleNamespace(peek_name=lambda _: "clinic"), request)
    return list(site.calls.problems())


def test_denied_connections_are_a_warning_until_they_stop_or_one_is_allowed(site):
    site.respond()
    assert deny_connections(site, times=2) == []
    [problem] = deny_connections(site, times=1)
    assert (problem.code, problem.severity, problem.subject) == ("caller_failing", "warning", "stock")
    assert "site clinic" in problem.cause
    assert call_from(site, 8, None) == ["caller_failing"]
    site.wait(DENIAL_REPORTED_S)
    assert site.failing() == []
    assert deny_connections(site) == [problem]
    assert call_from(site, 7, None) == []
    assert site.metric("failures_total")["stock"] == 0


def test_denied_connections_count_only_for_own_sites_and_announced_commands(site):
    site.respond()
    assert deny_connections(site, guests=(7,)) == []
    assert deny_connections(site, "pg") == []
    assert list(site.calls.unknown) == ["stock", "pg"]
    site.calls.serves("pg")
    assert [problem.subject for problem in deny_connections(site, "pg")] == ["pg"]


def call_from(site, twin, failure):
    site.wait(SPAN_S_MIN)
    site.calls.began("stock", mark := f"{twin}:session {next(_MARKS)}", 20)
    site.calls.ended(mark, failure, by_worker=True)
    return [problem.code for problem in site.calls.problems()]


def test_one_sites_failures_are_reported_until_that_site_succeeds(site):
    for expected in ([], [], ["caller_failing"]):
        call_from(site, 7, None)
        assert call_from(site, 8, "error 500") == expected
    assert call_from(site, 7, None) == ["caller_failing"]
    assert call_from(site, 8, None) == []


def test_a_stopped_tunnel_entry_blames_no_caller(site):
    site.calls.is_entry_down = lambda _: True
    call_from(site, 7, None)
    assert [call_from(site, 8, NOT_TAKEN) for _ in range(4)] == [[]] * 4


def test_an_outage_blames_no_caller(site):
    for _ in range(4):
        codes = call_from(site, 8, "error 500")
    assert codes == ["calls_failing"]
    assert call_from(site, 7, None) == []
