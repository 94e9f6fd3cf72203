"""Each problem of a running gateway shows in `status`, its exit code, `doctor`, the page and the gauge."""

import asyncio
import json
import re
import threading
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import reduce
from types import SimpleNamespace

import pytest
import pytest_asyncio
from aiohttp import ClientSession
from redis import Redis

from rmb_peer.commands import status
from rmb_peer.commands.diagnostics.store import examine_store
from rmb_peer.commands.shared.payload_text import printable
from rmb_peer.connections.listener import Listener
from rmb_peer.durable import keys as durable_keys
from rmb_peer.embedded.disk_space import DiskState, disk_problems
from rmb_peer.endpoint.sealing.prekey_store import PrekeyStore
from rmb_peer.gateway.access_control.access import Access
from rmb_peer.gateway.app import Gateway
from rmb_peer.gateway.configuration import topic_problems
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.gateway.features.feature import Feature
from rmb_peer.gateway.identity.record_check import RecordCheck
from rmb_peer.gateway.monitoring import status_gauge, status_source
from rmb_peer.gateway.receiving.waiting_requests import WaitingRequests
from rmb_peer.gossip.membership import JoinedTopic
from rmb_peer.inspection.health import LISTED_MAX, site_problems
from rmb_peer.inspection.store_reader import StoreReader
from rmb_peer.monitoring.status_page import routes
from rmb_peer.protocol.twin import WorkingKey
from rmb_peer.queues import keys, killed_children
from rmb_peer.registry.opening import open_tfchain
from rmb_peer.runtime.problems import Problem, Severity
from rmb_peer.store.lease_members import members_key
from tests.inspection.test_health import durable, outbox
from tests.support.gateways import new_identity
from tests.support.ports import CLOSED, server_port
from tests.support.processes import ROOT, run_here
from tests.support.programs import RelayProgram, running
from tests.support.services import valkey
from tests.support.waiting import PATIENCE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

SECTION = (ROOT / "docs/reference/problems.md").read_text().split("\n## Gateway\n")[1].split("\n## ")[0]
SEVERITIES = dict(re.findall(r"(?m)^\| `(\w+)` \| (\w+)", SECTION))
TEXTS = [("It is broken", "repair it")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared(tmp_path_factory):
    folder = tmp_path_factory.mktemp("problems")
    async with AsyncExitStack() as stack:
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        patch.setattr(status_gauge, "PAUSE_S_MIN", 0)
        patch.setattr(status_gauge, "PAUSE_FACTOR", 0)
        patch.setattr(status_source, "REST", 0)
        patch.setattr(topic_problems, "SETTLE_S", 0)
        patch.setattr(routes, "LOOK_S", 0.02)
        store, _ = await stack.enter_async_context(valkey(folder / "store", port=0))
        relay = await stack.enter_async_context(running(RelayProgram(folder / "relay")))
        address = f"127.0.0.1:{server_port()}"
        config = GatewayConfig(
            key_type="ed25519", redis=store.url, relay=(relay.url,), http=address, name="hq", standby=True
        )
        gateway = Gateway(config, new_identity())
        stack.push_async_callback(asyncio.wait_for, asyncio.create_task(gateway.run()), PATIENCE_S)
        stack.callback(gateway.stop)
        await until(gateway._has_relay)
        collector = gateway._standby_status._term
        yield SimpleNamespace(
            config=config,
            gateway=gateway,
            rules=gateway._rules,
            collector=collector,
            endpoint=collector.parts.endpoint,
            redis=stack.enter_context(Redis.from_url(store.url)),
            http=await stack.enter_async_context(ClientSession(f"http://{address}", raise_for_status=True)),
        )


@pytest_asyncio.fixture(loop_scope="module")
async def site(shared, monkeypatch):
    """The shared gateway, once it has no problem."""

    async def problems():
        return (await checked(shared))[1]["problems"]

    await until(problems, equals=[])
    shared.patch = monkeypatch.setattr
    return shared


async def checked(site):
    await site.collector.publish()
    ended = await run_here(status.main, "--check", "--json", "--redis", site.config.redis)
    return ended.code, json.loads(ended.out)


async def metrics(site):
    async with site.http.get("/metrics") as response:
        return await response.text()


async def page(site):
    async with site.http.get("/page/events") as response:
        return json.loads((await response.content.readline()).removeprefix(b"data: "))["problems"]


def sets(path, value):
    *owners, name = path.split(".")
    return lambda site: site.patch(reduce(getattr, owners, site), name, value)


def returns(path, value):
    return sets(path, lambda: value)


def network(**fields):
    return returns("collector.name.network", {"name": "acme", "site": "hq", "groups": [], "overdue": False} | fields)


def chain_outage(site):
    chain = open_tfchain("ws://never-dialled.invalid")
    chain._watch._outage = "no node responds"
    site.patch(site.collector, "problem_sources", [chain.problems])


def order(**fields):
    def cause(site):
        parts = site.collector.parts
        feature = Feature(status=lambda: {"order": fields})
        site.patch(site.collector, "parts", replace(parts, features=[*parts.features, feature]))

    return cause


def method_returns(owner, name, value):
    return lambda site: site.patch(owner, name, lambda _: value)


def stores(key, fields):
    def cause(site):
        site.redis.hset(key, mapping=fields)
        site.undo.callback(site.redis.hdel, key, *fields)

    return cause


def configure(site, name, value):
    site.undo.callback(site.redis.config_set, name, site.redis.config_get(name)[name])
    site.redis.config_set(name, value)


def evicting(site):
    configure(site, "maxmemory", "1gb")
    configure(site, "maxmemory-policy", "allkeys-lru")


def not_persistent(site):
    configure(site, "appendonly", "no")
    site.redis.zadd(durable_keys.RECEIVERS, {"7": site.redis.time()[0]})


def old_requests(site):
    for number in range(LISTED_MAX + 1):
        site.redis.lpush(f"msgbus.c{number}", json.dumps({"now": site.redis.time()[0] - 2 * 3600}))
        site.undo.callback(site.redis.delete, f"msgbus.c{number}")


def old_durable_message(site):
    durable(site.redis, site.redis.time()[0] - 3600)
    site.undo.callback(site.redis.delete, *site.redis.keys("*7/0*"), durable_keys.DESTINATIONS, durable_keys.DEADLINES)


def old_outbox_entry(site):
    site.redis.delete(keys.OUTBOX)
    outbox(site.redis, site.redis.time()[0] - 3600)
    site.undo.callback(site.redis.delete, keys.OUTBOX)


def children_killed(site):
    site.redis.zadd(killed_children.KEY, {"export": site.redis.time()[0]})
    site.undo.callback(site.redis.delete, killed_children.KEY)


def failing_standby(site):
    stores(members_key(keys.STANDBY), {"other": f'{site.redis.time()[0] + 3600}000 {{"problem": "no relay"}}'})(site)


def disconnected(site):
    returns("endpoint.pool.status", [replace(link, connected=False) for link in site.endpoint.pool.status()])(site)


def record_differs(*more_relays, **changes):
    def cause(site):
        twin = site.gateway.twin
        config = replace(site.config, relay=(*site.config.relay, *more_relays))
        record = SimpleNamespace(latest=replace(twin, **changes))
        check = RecordCheck(config, None, record, site.endpoint.pool, twin.public_key)
        site.patch(site.collector, "problem_sources", [check.problems])

    return cause


def key_expires(in_s):
    def cause(site):
        sources = (getattr(source, "__self__", None) for source in site.collector.problem_sources)
        [store] = [one for one in sources if isinstance(one, PrekeyStore)]
        twin = store._twin
        site.patch(store, "_twin", twin)
        key = WorkingKey(twin.account, 0, site.redis.time()[0] + in_s, b"")
        store.record_changed(replace(twin, keys=(key,), version=twin.version + 1))

    return cause


def disk(state):
    return sets("collector.problem_sources", [lambda: disk_problems(state)])


def topic(rule, keys=None, neighbors=(), **subscribers):
    def cause(site):
        joined = JoinedTopic("news", bytes(32), keys, neighbors=dict.fromkeys(neighbors), subscribers=subscribers)
        returns("rules.topics.joined", [joined])(site)
        site.patch(site.rules, "access", Access.read([rule], [], []))

    return cause


CAUSES = {
    "access_held_closed": sets("rules._closed._closed", frozenset({"*"})),
    "applications_cannot_connect": sets("collector._app_problems", {"127.0.0.1:1": "in use"}),
    "chain_unavailable": chain_outage,
    "clock_wrong": returns("collector._clock_problem", "an hour behind"),
    "connections_dropping": method_returns(Listener, "status", {"is_dropping": True}),
    "connections_without_socket": method_returns(Listener, "status", {"socket_problem": "denied"}),
    "data_rolled_back": returns("collector._rollbacks", 1),
    "dead_letters_dropped": stores(keys.DEAD_TOTALS, {"dropped:age": 1}),
    "copies_near_limit": stores(keys.DEAD_TOTALS, {"copies": 9, "limit:copies": 10}),
    "dead_letters_near_limit": stores(keys.DEAD_TOTALS, {"entries:o": 9, "limit:count": 10}),
    "deny_group_unknown": returns("collector.access", {"unknown_denied": ["@typo"]}),
    "directory_key_replaced": network(replacing_key=True),
    "directory_overdue": network(overdue=True),
    "disk_exhausted": disk(DiskState.FULL),
    "disk_low": disk(DiskState.LOW),
    "disk_not_persistent": not_persistent,
    "durable_stuck": old_durable_message,
    "gateway_starting": sets("collector.state", "starting"),
    "gateway_stopping": sets("collector.state", "stopping"),
    "group_unusable": sets("rules.groups._warnings", TEXTS),
    "lease_stranded": returns("collector.doubtful_leases", {"list": "5f0c"}),
    "membership_ended": returns("collector.exclusion", "it was removed"),
    "name_conflict": returns("gateway.names.changes.problems", TEXTS),
    "name_ignored": network(name_mismatch="it differs: remove it"),
    "name_not_registered": sets("collector.name.problem", "it is taken"),
    "order_blocked": order(groups=[{"name": "bookings", "obstacle": "full"}]),
    "order_stalled": order(trouble="no majority"),
    "outbox_stuck": old_outbox_entry,
    "own_record_incomplete": record_differs("ws://other.test"),
    "own_record_wrong": record_differs(relays=frozenset({"other.test"})),
    "partner_call_denied": returns("endpoint.gate.guests.problems", TEXTS),
    "pins_conflict": sets("collector._pin_conflicts", [7]),
    "pins_reset": sets("collector.pins_problem", "the registry has moved"),
    "queues_stuck": old_requests,
    "recovery_key_contested": network(other_recovery_key=True),
    "registry_unavailable": sets("collector._registry_problem", "timeout"),
    "relay_disconnected": disconnected,
    "relays_not_followed": returns("collector.relays_problem", "the record is fixed"),
    "reload_rejected": sets("gateway.reloads.failure", "no such setting"),
    "service_children_killed": children_killed,
    "service_stuck": old_requests,
    "service_too_slow": method_returns(WaitingRequests, "unserved", ["audit"]),
    "session_unsafe": returns("endpoint.gate.session_problems", TEXTS),
    "standby_unreliable": failing_standby,
    "store_failing": returns("collector._trouble", "timeout"),
    "store_unsuitable": evicting,
    "topic_list_full": topic("*:*", unread=SimpleNamespace(overflows=True)),
    "topic_shut_out": topic("7:pg"),
    "topic_without_allowed_site": topic("7:*"),
    "topic_without_partner": returns("rules.topics.problems", TEXTS),
    "topic_without_large_messages": topic("*:rmb.topic", neighbors=[7]),
    "topic_without_ticket_holder": topic("*:*", keys=object()),
    "tunnels_not_working": returns("collector.tunnels", {"problems": [{"text": "No entry", "advice": "start it"}]}),
    "working_key_expired": key_expires(-1),
    "working_key_expiring": key_expires(3600),
}
SEEN_FROM_OUTSIDE = {
    "gateway_locked_out": {"running": False, "store_problem": "refuses to confirm writes"},
    "gateway_not_running": {"running": False},
    "gateway_stale": {"stale": True},
    "tunnels_not_loaded": {},
}
ELSEWHERE = {
    "access_denies_all": "gateway/test_lasting_checks.py::test_rules_that_name_nobody",
    "name_unknown": "gateway/test_lasting_checks.py::test_rules_that_name_nobody",
    "replicas_missing": "gateway/test_lasting_checks.py::test_sentinels_and_replicas",
    "replicas_unsafe": "gateway/test_lasting_checks.py::test_sentinels_and_replicas",
    "sentinel_unusable": "gateway/test_lasting_checks.py::test_sentinels_and_replicas",
    "standby_missing": "gateway/test_lasting_checks.py::test_a_standby_that_has_gone",
    "durable_failed": "integration/test_waiting_work.py::test_a_stopped_a_slow_and_a_failing_service",
    "durable_waiting": "integration/test_waiting_work.py::test_a_closed_shop",
    "retries_ending": "integration/test_waiting_work.py::test_a_request_that_keeps_failing",
    "service_waiting": "integration/test_waiting_work.py::test_a_stopped_a_slow_and_a_failing_service",
    "chain_unavailable": "integration/test_tfchain.py",
}
"""For each code, the `file.py::test` that causes it by a real event, and sees it end."""

DOCTORS_WORDS = {"disk_not_persistent": "crash loses all writes", "store_unsuitable": "may evict"}


async def outputs_without(site, code, severity):
    exit_code, shown = await checked(site)
    found = [problem for problem in shown["problems"] if (problem["code"], problem["severity"]) == (code, severity)]
    if not found:
        return ["status"]
    cause = found[0]["cause"]
    findings = await asyncio.to_thread(list, examine_store(site.config))
    words = DOCTORS_WORDS.get(code, printable(cause))
    outputs = {
        "--check": (exit_code == 0) == shown["healthy"] == (severity == "warning"),
        "doctor": any(words in finding.text for finding in findings if finding.result != "ok"),
        "page": cause in await page(site),
        "gauge": f'rmb_problems{{code="{code}",severity="{severity}"}} {len(found)}\n' in await metrics(site),
    }
    return [name for name, has_it in outputs.items() if not has_it]


@pytest.mark.parametrize("code", CAUSES)
async def test_every_output_shows_the_problem(site, code):
    async def missing():
        async with AsyncExitStack() as site.undo:
            CAUSES[code](site)  # at each attempt, because the gateway's periodic work may repair it
            return await outputs_without(site, code, SEVERITIES[code])

    await until(missing, equals=[])


@pytest.mark.parametrize("code", SEEN_FROM_OUTSIDE)
async def test_problems_that_a_gateway_cannot_report(site, code):
    problem, *_ = site_problems(StoreReader(site.redis).status() | SEEN_FROM_OUTSIDE[code], (), ["web"])
    assert (problem.code, problem.severity) == (code, SEVERITIES[code])


async def test_a_waiting_standby_shows_why_it_cannot_take_over(site):
    address = f"127.0.0.1:{server_port()}"
    config = replace(site.config, http=address, relay=(f"ws://127.0.0.1:{CLOSED}",))
    standby = Gateway(config, new_identity())  # only the registry could confirm this key
    async with AsyncExitStack() as stack:
        stack.push_async_callback(asyncio.wait_for, asyncio.create_task(standby.run()), PATIENCE_S)
        stack.callback(standby.stop)
        waiting = SimpleNamespace(http=await stack.enter_async_context(ClientSession(f"http://{address}")))
        await until(lambda: standby._standby and standby._standby.obstacle)
        assert 'rmb_problems{code="standby_blocked",severity="error"} 1' in await metrics(waiting)
        assert any("the registry must confirm" in line for line in await page(waiting))


async def test_a_new_problem_needs_only_its_source(site):
    site.patch(site.collector, "problem_sources", [lambda: [Problem("novel", Severity.ERROR, *TEXTS[0])]])
    await until(lambda: outputs_without(site, "novel", "error"), equals=[])
    assert site.collector.live()["group_problems"] == [{"text": "It is broken", "advice": "repair it"}]


async def test_scrapes_neither_wait_for_a_slow_scan_nor_repeat_it(site):
    may_end = threading.Event()
    scans = []
    site.patch(StoreReader, "waiting_queues", lambda _: scans.append(may_end.wait(PATIENCE_S)) or [])
    site.patch(status_gauge, "WAIT_S", 0)
    site.patch(status_gauge, "PAUSE_S_MIN", 3600)
    gauge = status_gauge.ProblemsGauge(site.collector, site.config.redis)
    await gauge.text()
    first = gauge._scanning
    await gauge.text()
    may_end.set()
    await first
    await gauge.text()
    assert (scans, gauge._scanning) == ([True], first)


async def test_a_failed_scan_is_a_problem(site, tmp_path):
    site.patch(status_gauge, "WAIT_S", PATIENCE_S)
    assert b"store_failing" in await status_gauge.ProblemsGauge(site.collector, f"unix://{tmp_path}/none").text()


async def test_every_code_is_tested_and_documented():
    packages = ("gateway", "inspection", "endpoint", "registry", "embedded")
    paths = [path for name in packages for path in ROOT.glob(f"rmb_peer/{name}/**/*.py")]
    arguments = re.findall(r'\bProblem\(\s*("[^,]+),', "".join(path.read_text() for path in paths))
    assert (
        set(re.findall(r'"(\w+)"', " ".join(arguments)))
        == {*CAUSES, *ELSEWHERE, *SEEN_FROM_OUTSIDE, "standby_blocked", "embedded_data_unused", "logins_not_served"}
        == set(SEVERITIES)
    )
