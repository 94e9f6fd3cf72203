"""Every output shows a gateway's problems, and each code has a test. Most of those are in `stories/`."""

import asyncio
import re
import threading
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import reduce
from types import SimpleNamespace

import pytest
import pytest_asyncio

from rmb_peer.connections.listener import Listener
from rmb_peer.gateway.app import Gateway
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.gateway.monitoring import status_gauge, status_source
from rmb_peer.inspection.queue_summary import Queue
from rmb_peer.inspection.store_reader import StoreReader
from rmb_peer.monitoring.status_page import routes
from rmb_peer.runtime.problems import Problem, Severity
from tests.gateway.stories.outputs import SEVERITIES, checked, gauge, outputs_without, page
from tests.support.gateways import new_identity
from tests.support.named_tests import missing
from tests.support.ports import CLOSED, server_port
from tests.support.processes import ROOT
from tests.support.programs import RelayProgram, running
from tests.support.services import valkey
from tests.support.status_token import TOKEN_FILE
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import PATIENCE_S, until, until_slowly

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

TEXTS = [("It is broken", "repair it")]


def start(stack, config, identity):
    gateway = Gateway(config, identity)
    stack.push_async_callback(asyncio.wait_for, asyncio.create_task(gateway.run()), PATIENCE_S)
    stack.callback(gateway.stop)
    return gateway


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared(tmp_path_factory):
    folder = tmp_path_factory.mktemp("problems")
    async with AsyncExitStack() as stack:
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        patch.setattr(status_gauge, "PAUSE_S_MIN", 0)
        patch.setattr(status_gauge, "PAUSE_FACTOR", 0)
        patch.setattr(status_source, "REST", 0)
        patch.setattr(routes, "LOOK_S", 0.02)
        store, _ = await stack.enter_async_context(valkey(folder / "store", port=0))
        relay = await stack.enter_async_context(running(RelayProgram(folder / "relay")))
        address = f"127.0.0.1:{server_port()}"
        config = GatewayConfig(
            key_type="ed25519",
            redis=store.url,
            relay=(relay.url,),
            http=address,
            name="hq",
            standby=True,
            status_token_file=TOKEN_FILE,
        )
        gateway = start(stack, config, new_identity())
        await until(gateway._has_relay)
        collector = gateway._standby_status._term
        yield SimpleNamespace(
            config=config,
            gateway=gateway,
            collector=collector,
            endpoint=collector.parts.endpoint,
            store=store,
        )


@pytest_asyncio.fixture(loop_scope="module")
async def site(shared, monkeypatch):
    """The shared gateway, once it has no problem."""

    async def problems():
        await shared.collector.publish()
        return (await checked(shared.config))[1]["problems"]

    await until(problems, equals=[])
    shared.patch = monkeypatch.setattr
    return shared


def sets(path, value):
    *owners, name = path.split(".")
    return lambda site: site.patch(reduce(getattr, owners, site), name, value)


def returns(path, value):
    return sets(path, lambda: value)


def network(**fields):
    return returns("collector.name.network", {"name": "acme", "site": "hq", "groups": [], "overdue": False} | fields)


def listener_reports(**fields):
    status = Listener.status
    return lambda site: site.patch(Listener, "status", lambda listener: status(listener) | fields)


PATCHED = {
    "connections_dropping": listener_reports(is_dropping=True),
    "connections_without_socket": listener_reports(socket_problem="denied"),
    "directory_key_replaced": network(replacing_key=True),
    "recovery_key_contested": network(other_recovery_key=True),
    "session_unsafe": returns("endpoint.gate.unsafe_sessions.problems", TEXTS),
}
"""The codes that no test sees come and go by real events."""

ELSEWHERE = {
    "access_denies_all": "gateway/test_lasting_checks.py::test_rules_that_name_nobody",
    "name_unknown": "gateway/test_lasting_checks.py::test_rules_that_name_nobody",
    "replicas_missing": "gateway/test_lasting_checks.py::test_sentinels_and_replicas",
    "replicas_unsafe": "gateway/test_lasting_checks.py::test_sentinels_and_replicas",
    "sentinel_unusable": "gateway/test_lasting_checks.py::test_sentinels_and_replicas",
    "standby_missing": "gateway/test_lasting_checks.py::test_a_standby_that_has_gone",
    "durable_failed": "integration/test_waiting_work.py::test_a_stopped_a_slow_and_a_failing_service",
    "durable_waiting": "integration/test_waiting_work.py::test_a_closed_shop",
    "files_failing": "durable/test_file_life.py::test_a_broken_directory_is_repaired_or_reported",
    "files_unclaimed": "durable/test_file_life.py::test_a_file_without_a_message_stays_and_is_reported",
    "files_without_room": "durable/test_file_life.py::test_a_file_that_waits_for_room_is_reported",
    "folder_failing": "folders/test_watcher.py::test_a_file_that_cannot_go_stays_and_is_reported",
    "folder_waiting": "folders/test_watcher.py::test_files_wait_for_a_full_gateway_with_the_same_key",
    "retries_ending": "integration/test_waiting_work.py::test_a_request_that_keeps_failing",
    "service_waiting": "integration/test_waiting_work.py::test_a_stopped_a_slow_and_a_failing_service",
    "chain_unavailable": "integration/test_tfchain.py::test_an_outage_of_the_chain_comes_and_goes_in_the_status",
    "gateway_locked_out": "gateway/test_problems.py::test_a_gateway_is_locked_out_while_its_replica_is_down",
    "logins_not_served": (
        "integration/test_rollbacks.py::test_a_gateway_warns_of_embedded_logins_in_an_own_redis_until_they_are_deleted"
    ),
    "own_record_incomplete": "gateway/test_record_check.py::test_a_missing_relay_is_reported_until_it_is_listed",
    "own_record_wrong": "gateway/test_record_check.py::test_a_rewritten_record_is_reported_and_not_written_back",
    **dict.fromkeys(
        ("bridge_has_problems", "bridge_not_running"),
        "bridges/test_setup_check.py::test_the_commands_follow_a_subscription_through_changes",
    ),
    "store_memory_unknown": "integration/test_rented_redis.py::test_the_main_job_works_at_each_provider",
    "standby_blocked": "gateway/test_problems.py::test_a_waiting_standby_shows_that_it_has_lost_redis",
    **dict.fromkeys(
        ("tunnels_not_loaded", "tunnels_not_working"),
        "connections/test_table_access.py::test_either_reload_is_enough_and_a_mismatch_allows_nothing",
    ),
}
"""For a code without a story, the `file.py::test` that causes it by a real event, and sees it end."""


@pytest.mark.parametrize("code", PATCHED)
async def test_every_output_shows_the_problem(site, code):
    PATCHED[code](site)
    await shows(site, code, SEVERITIES[code])


async def shows(site, code, severity):
    await site.collector.publish()
    await until(lambda: outputs_without(site.config, code, severity), equals=[])


@pytest.mark.release
async def test_a_gateway_is_locked_out_while_its_replica_is_down(site, tmp_path):
    async def is_locked_out():
        problems = (await checked(config))[1]["problems"]
        return any(problem["code"] == "gateway_locked_out" for problem in problems) or problems

    async def is_working():
        return (await checked(config))[0] == 0

    async with AsyncExitStack() as stack:
        store, primary = await stack.enter_async_context(valkey(tmp_path / "a", port=0))
        _, replica = await stack.enter_async_context(valkey(tmp_path / "b", port=0))
        await primary.config_set("repl-diskless-sync-delay", 0)
        await replica.replicaof("127.0.0.1", store.port)
        config = replace(site.config, redis=f"{store.url}?replicas=1", http=None, name=None)
        start(stack, config, new_identity())
        await until_slowly(is_working)
        await replica.replicaof("127.0.0.1", CLOSED)
        await until_slowly(is_locked_out, equals=True)
        await replica.replicaof("127.0.0.1", store.port)
        await until_slowly(is_working)


async def test_a_waiting_standby_shows_that_it_has_lost_redis(site):
    async def is_blocked():
        return ("standby_blocked", SEVERITIES["standby_blocked"]) in await gauge(config)

    async with TcpProxy(site.store.port) as line, AsyncExitStack() as stack:
        config = replace(site.config, http=f"127.0.0.1:{server_port()}", redis=f"redis://127.0.0.1:{line.port}")
        start(stack, config, site.gateway._identity)
        await until(lambda: site.gateway._standby.standbys)
        await line.close()
        await until_slowly(is_blocked)
        await line.open()
        await until_slowly(is_blocked, equals=False)


async def test_a_waiting_standby_shows_why_it_cannot_take_over(site):
    address = f"127.0.0.1:{server_port()}"
    config = replace(site.config, http=address, relay=(f"ws://127.0.0.1:{CLOSED}",))
    async with AsyncExitStack() as stack:
        standby = start(stack, config, new_identity())  # only the registry could confirm this key
        await until(lambda: standby._standby and standby._standby.obstacle)
        assert ("standby_blocked", SEVERITIES["standby_blocked"]) in await gauge(config)
        assert any("the registry must confirm" in line for line in await page(config))


async def test_a_new_problem_needs_only_its_source(site):
    site.patch(site.collector, "problem_sources", [lambda: [Problem("novel", Severity.ERROR, *TEXTS[0])]])
    await shows(site, "novel", "error")


async def test_scrapes_neither_wait_for_a_slow_scan_nor_repeat_it(site):
    may_end = threading.Event()
    scans = []
    site.patch(StoreReader, "waiting_queues", lambda _: scans.append(may_end.wait(PATIENCE_S)) or [])
    site.patch(status_gauge, "WAIT_S", 0)
    site.patch(status_gauge, "PAUSE_S_MIN", 3600)
    source = status_gauge.ProblemsGauge(site.collector, site.config.redis)
    await source.text()
    first = source._scanning
    await source.text()
    may_end.set()
    await first
    await source.text()
    assert (scans, source._scanning) == ([True], first)


async def test_a_slow_scan_does_not_keep_an_ended_problem_in_the_gauge(site):
    site.patch(status_gauge, "WAIT_S", PATIENCE_S)
    site.patch(status_gauge, "PAUSE_FACTOR", 1e9)
    site.patch(status_gauge, "PAUSE_S_MAX", 0)
    scans = [[], [Queue("msgbus.price", "service", 1, 60)]]
    site.patch(StoreReader, "waiting_queues", lambda _: scans.pop() if scans else [])
    source = status_gauge.ProblemsGauge(site.collector, site.config.redis)
    assert [b"service_stuck" in await source.text() for _ in range(2)] == [True, False]


async def test_a_failed_scan_is_a_problem(site, tmp_path):
    site.patch(status_gauge, "WAIT_S", PATIENCE_S)
    assert b"store_failing" in await status_gauge.ProblemsGauge(site.collector, f"unix://{tmp_path}/none").text()


@pytest.mark.release
async def test_every_code_is_tested_and_documented():
    packages = ("gateway", "inspection", "endpoint", "registry", "embedded", "durable", "queues/records")
    paths = [path for name in packages for path in ROOT.glob(f"rmb_peer/{name}/**/*.py")]
    paths += ROOT / "rmb_peer/store/redundancy.py", ROOT / "rmb_peer/store/facts.py"
    arguments = re.findall(r'\bProblem\(\s*("[^,]+),', "".join(path.read_text() for path in paths))
    assert set(re.findall(r'"(\w+)"', " ".join(arguments))) == set(SEVERITIES)
    stories = "".join(path.read_text() for path in ROOT.glob("tests/gateway/stories/test_*.py"))
    told = re.findall(r'\b(?:comes\w*|acknowledge)\(\w+, "(\w+)"', stories)
    assert {*told, *ELSEWHERE} ^ set(PATCHED) == set(SEVERITIES)
    assert not missing(test.partition("::")[::2] for test in ELSEWHERE.values())
