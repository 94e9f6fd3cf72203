"""Each problem of a relay is in every output, and strangers learn only how many problems its network has."""

import asyncio
import json
import re
import time
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import aiohttp
import pytest
import pytest_asyncio

from relay.cli import main
from relay.commands import network_status
from relay.directory.store import DirectoryStore
from relay.federation.outbound.health import BreakerState, RelayHealth
from relay.federation.outbound.known_relays import RelayStatus
from relay.federation.outbound.outbox_records import OutboxView
from relay.monitoring import readiness
from relay.monitoring.metrics import Metrics
from relay.monitoring.problems import MemberState, readiness_notices
from relay.monitoring.registry_copy import Condition, CopyState
from relay.monitoring.untrusted_proxies import ProxyState
from relay.network import monitor
from relay.network.partners.link_state import LinkState
from relay.network.partners.status import Outbox, PartnerStatus
from relay.network.peer_state import RETIRED, PeerReport, PeerState
from relay.network.status import ListedRelay, read_status
from relay.processes.metrics_sum import MetricsSum
from rmb_peer.monitoring.status_page import routes
from rmb_peer.protocol.directory.partner_facts import Partner
from rmb_peer.registry.errors import RegistryUnavailable
from tests.support.directory import key_of
from tests.support.named_network import named_relay
from tests.support.named_tests import missing
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

ROOT = Path(__file__).parents[2]
STRANGER = {"X-Forwarded-For": "192.0.2.1"}
FAILED = RelayHealth(9, reason="timeout", error="timeout", failed_at_s=990)
STUCK = Outbox("a.b.partner.invalid", "far", OutboxView(2, 9, 900), FAILED)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def relay(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(monitor, "GAUGES_S", 0.03)
        patch.setattr(monitor, "NAMES_EVERY", 1)
        patch.setattr(routes, "LOOK_S", 0.03)
        patch.setattr(readiness, "PROBE_EVERY_S", 0.03)
        async with named_relay(tmp_path_factory.mktemp("relay"), "--admin-listen", "127.0.0.1:0") as running:
            yield running


def state(component, name, value):
    return lambda app, patch: patch.setattr(getattr(app, component), name, value)


def registry_copy(condition):
    return state("metrics", "registry_copy", lambda: CopyState(condition=condition).gauges(0, time.time))


def proxy(found):
    return lambda app, patch: patch.setattr(app.metrics.untrusted_proxies, "state", lambda: found)


def failing(name):
    remote = RelayStatus(name, 3, 9, 900, BreakerState.OPEN, False, FAILED)
    return lambda app, patch: patch.setattr(app.federation.relays, "statuses", lambda: [remote])


def network(**fields):
    async def read(*arguments):
        return replace(await read_status(*arguments), now_s=1000, **fields)

    def cause(app, patch):
        for reader in (monitor, network_status):
            patch.setattr(reader, "read_status", read)

    return cause


def partner(*outboxes, times=1, dormant=(), **link):
    link_state = replace(LinkState(990, 990), **link)
    status = PartnerStatus(Partner(key_of(1), "globex", ""), link_state, [], {7: "shop"}, {}, [], list(outboxes), 2)
    return network(partners=[replace(status, dormant=dormant)] * times)


def lost_name(app, patch):
    async def displaced(_):
        return [SimpleNamespace(twin_id=7, name="shop")]

    patch.setattr(DirectoryStore, "displaced", displaced)


def unconfirmed_removal(app, patch):
    async def read(*_):
        return [SimpleNamespace(twin_id=7, name="shop")]

    for reader in (monitor, network_status):
        patch.setattr(reader, "unconfirmed_removals", read)


def unreadable(app, patch):
    async def count_sites(*_):
        raise RegistryUnavailable("no response")

    patch.setattr(DirectoryStore, "count_sites", count_sites)


CAUSES = {
    "not_ready": state("readiness", "is_displaced", lambda: True),
    "shard_unavailable": state("readiness", "_shard_facts", lambda: {"reason": "0-9", "unavailable_shards": ["0-9"]}),
    "store_may_evict": state("metrics", "store_may_evict", True),
    "disk_low": state("metrics", "disk_state", lambda: 1),
    "disk_exhausted": state("metrics", "disk_state", lambda: 2),
    "process_down": state("metrics", "processes_down", lambda: 1),
    "tls_key_replaced": state("metrics", "tls_key_replaced", lambda: True),
    "proxy_untrusted": proxy(ProxyState.SEEN),
    "proxy_clients_rejected": proxy(ProxyState.REJECTED),
    "chain_unavailable": state("metrics", "chain_unavailable", lambda: True),
    "registry_cut_off": state("metrics", "registry_member", lambda: MemberState.CUT_OFF),
    "registry_member_warns": state("metrics", "registry_member", lambda: MemberState.WARNS),
    "registry_copy_failing": registry_copy(Condition.UNREACHABLE),
    "registry_outdated": registry_copy(Condition.OLDER_RELAY),
    "remote_relay_failing": failing("far.test"),
    "network_unknown": unreadable,
    "network_relay_removed": network(report=PeerReport({}, RETIRED, [])),
    "network_entry_wrong": network(report=PeerReport({}, "not listed", [])),
    "network_foreign_changes": network(alarm_ms=1),
    "network_primary_silent": network(relays=[ListedRelay("far", True, PeerState())]),
    "network_relay_silent": network(relays=[ListedRelay("far", False, PeerState())]),
    "network_changes_dropped": network(report=PeerReport({}, "", ["shop joined"])),
    "network_site_cloned": network(cloned=[SimpleNamespace(name="shop", clones=["192.0.2.7"])]),
    "network_name_lost": lost_name,
    "network_removal_unconfirmed": unconfirmed_removal,
    "partner_may_resume": partner(dormant=("shop",)),
    "partner_down": partner(contact_s=1),
    "partner_one_way": partner(asks_every_s=45, since_s=1),
    "partner_outdated": partner(is_outdated=True),
    "partner_outbox_stuck": partner(STUCK),
    "partner_outbox_late": partner(STUCK._replace(health=RelayHealth())),
    "partner_ids_used_here": partner(not_imported=[1]),
    "partner_ids_used_there": partner(not_imported_there=[7]),
    "partner_import_limit": partner(over_limit=[1]),
    "partner_export_limit": partner(not_exported=1),
    "partner_data_unused": partner(problems=["a bad record"]),
    "partner_more_problems": partner(contact_s=1, times=11),
}

ELSEWHERE = {
    **dict.fromkeys(
        ("certificate_expiring", "certificate_expired"),
        ("relay/test_certificate_expiry.py", "test_a_problem_lasts_until_the_certificate_is_renewed"),
    ),
    "embedded_data_unused": (
        "relay/network/test_lost_data.py",
        "test_embedded_data_that_is_left_behind_is_reported_until_it_is_renamed",
    ),
}
"""For a code, the test in another file that causes it by a real event, and sees it end."""


def documented():
    section = (ROOT / "docs/reference/problems.md").read_text().partition("\n## Relay\n")[2].partition("\n## ")[0]
    return dict(re.findall(r"(?m)^\| `(\w+)` \| (\w+) ", section))


async def gauge(address, headers=None):
    async with aiohttp.request("GET", f"http://{address}/metrics", headers=headers) as response:
        found = re.findall(r'(?m)^rmb_problems\{code="(\w+)",severity="(\w+)"\} (\d+)', await response.text())
    return {code: (severity, int(count)) for code, severity, count in found}


async def assert_everywhere(relay, code, tmp_path, capsys):
    admin = relay.app.admin_address
    severity = documented()[code]
    (config := tmp_path / "relay.toml").write_text(f'redis = "{relay.redis_url}"\n')

    async def counted():
        return (await gauge(admin)).get(code)

    async def status(*flags):
        urls = ("--url", f"http://{relay.name}", "--admin-url", f"http://{admin}")
        exit_code = await asyncio.to_thread(main, ["status", "--interval-s", "0", *urls, *flags])
        return exit_code, capsys.readouterr().out

    await until(counted, equals=(severity, 1))
    relay.app.readiness._last = None
    exit_code, output = await status("--check", "--json", "--config", str(config))
    [problem] = [problem for problem in json.loads(output)["problems"] if problem["code"] == code]
    assert problem["severity"] == severity and problem["remedy"]
    assert exit_code == (await status("--check"))[0] == int(severity != "warning")
    sentence = problem["cause"].partition(". ")[0]
    assert sentence in (await status("--config", str(config)))[1]

    async def is_on_page():
        async with aiohttp.request("GET", f"http://{admin}/page/events") as response:
            view = json.loads((await response.content.readline()).removeprefix(b"data: "))
        return any(sentence in line for line in view["problems"])

    await until(is_on_page)


async def test_each_code_has_a_cause_and_a_row_in_the_docs():
    source = "".join(path.read_text() for path in ROOT.glob("relay/**/*.py"))
    codes = set(re.findall(r'\bnotice\(\s*"(\w+)"', source)) | {"disk_low", "disk_exhausted"}
    assert codes <= CAUSES.keys() | ELSEWHERE.keys() == documented().keys() - {"network_problem"}
    assert not missing(ELSEWHERE.values())
    of_network = "".join(path.read_text() for path in ROOT.glob("relay/network/**/*.py"))
    assert not re.findall(r'\bnotice\(\s*"(?!network_|partner_)\w+', of_network), "strangers would see this code"


@pytest.mark.parametrize("code", CAUSES)
async def test_a_problem_is_in_every_output(relay, code, tmp_path, monkeypatch, capsys):
    await until(lambda: gauge(relay.app.admin_address), equals={})
    CAUSES[code](relay.app, monkeypatch)
    await assert_everywhere(relay, code, tmp_path, capsys)


async def test_a_problem_of_other_processes_counts_once(relay, tmp_path, monkeypatch, capsys):
    async def scrape():
        total = MetricsSum()
        other = Metrics(notices=lambda _: readiness_notices(503, {}))
        for number, metrics in enumerate((relay.app.metrics, other, other)):
            total.update(number, metrics.text().decode())
        return total.text().encode()

    monkeypatch.setattr(relay.app, "_scrape", scrape)
    await assert_everywhere(relay, "not_ready", tmp_path, capsys)


async def test_a_failed_probe_leaves_the_gauge_without_another_request(relay):
    await until(lambda: gauge(relay.app.admin_address), equals={})

    async def probe():
        return (await relay.app.readiness.ask())[0]

    await relay.redis.config_set("maxmemory", "1")
    try:
        await until(probe, equals=503)
        assert "not_ready" in await gauge(relay.app.admin_address)
    finally:
        await relay.redis.config_set("maxmemory", "0")
    await until(lambda: gauge(relay.app.admin_address), equals={})


@pytest.mark.parametrize("setting", ["maxmemory", "min-replicas-to-write"])
async def test_scrapes_alone_find_that_redis_rejects_writes(relay, setting):
    async def is_counted():
        return "not_ready" in await gauge(relay.app.admin_address)

    await until(is_counted, equals=False)
    await relay.redis.config_set(setting, "1")
    try:
        await until(is_counted)
    finally:
        await relay.redis.config_set(setting, "0")
    await until(is_counted, equals=False)


@pytest.mark.usefixtures("relay")  # for its short intervals
async def test_a_stranger_gets_only_the_number_of_problems(tmp_path, monkeypatch):
    async with named_relay(tmp_path) as public:
        for cause in (partner(STUCK), failing(STUCK.name), lost_name):
            cause(public.app, monkeypatch)
        expected = {"partner_outbox_stuck": ("error", 1), "network_name_lost": ("error", 1)}
        await until(lambda: gauge(public.name), equals=expected)
        assert await gauge(public.name, STRANGER) == {
            "network_problem": ("error", 2),
            "proxy_untrusted": ("warning", 1),
        }
