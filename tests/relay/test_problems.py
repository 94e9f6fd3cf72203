"""Each problem of a relay has a test. Those in `problems/` cause most of them by real events."""

import re
from dataclasses import replace

import pytest
import pytest_asyncio

from relay.commands import network_status
from relay.monitoring import readiness
from relay.monitoring.metrics import Metrics
from relay.monitoring.problems import STORE_PROBLEMS, readiness_notices
from relay.network import monitor
from relay.network.partners.link_state import LinkState
from relay.network.partners.status import PartnerStatus
from relay.network.status import read_status
from relay.processes.metrics_sum import MetricsSum
from rmb_peer.monitoring.status_page import routes
from rmb_peer.protocol.directory.partner_facts import Partner
from tests.support.directory import key_of
from tests.support.named_network import named_relay
from tests.support.named_tests import missing
from tests.support.processes import ROOT
from tests.support.relay_problems import ADMIN, assert_everywhere, documented, gauge
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def relay(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(monitor, "GAUGES_S", 0.03)
        patch.setattr(routes, "LOOK_S", 0.03)
        patch.setattr(readiness, "PROBE_EVERY_S", 0.03)
        async with named_relay(tmp_path_factory.mktemp("relay"), ADMIN) as running:
            yield running


def partner(**link):
    state = LinkState(990, 990, **link)
    status = PartnerStatus(Partner(key_of(1), "globex", ""), state, [], {7: "shop"}, {}, [], [])

    async def read(*arguments):
        return replace(await read_status(*arguments), now_s=1000, partners=[status])

    def cause(app, patch):
        for reader in (monitor, network_status):
            patch.setattr(reader, "read_status", read)

    return cause


PATCHED = {
    "partner_import_limit": partner(over_limit=[1]),
}
"""No relay of this release causes these at another one."""

ELSEWHERE = {
    "shard_unavailable": ("relay/store/test_shards.py", "test_two_processes_serve_the_other_shards"),
    "tls_key_replaced": ("relay/commands/test_finding.py", "test_status_of_a_host_with_its_own_redis"),
    "chain_unavailable": ("relay/registry/test_chain.py", "test_a_relay_starts_without_its_chain"),
    "process_down": (
        "relay/processes/test_supervisor.py",
        "test_a_dead_process_is_reported_and_returns_with_the_settings_in_effect",
    ),
    **dict.fromkeys(
        ("registry_cut_off", "registry_member_warns"),
        (
            "relay/network/replicated/test_network.py",
            "test_a_relay_without_a_majority_does_not_claim_that_nothing_has_changed",
        ),
    ),
    **dict.fromkeys(
        ("certificate_expiring", "certificate_expired"),
        ("relay/test_certificate_expiry.py", "test_a_problem_lasts_until_the_certificate_is_renewed"),
    ),
    **dict.fromkeys(
        ("replicas_unsafe", "store_not_persistent"),
        ("relay/store/test_cluster_checks.py", "test_the_settings_of_every_server_are_checked"),
    ),
    "store_memory_unknown": (
        "relay/store/test_single_server_checks.py",
        "test_hidden_memory_is_reported_until_it_is_stated",
    ),
    "replicas_missing": ("relay/store/test_cluster_checks.py", "test_a_lost_replica_or_former_primary_is_missed"),
    "slot_move_stuck": ("relay/store/test_cluster_checks.py", "test_a_slot_that_stays_moving"),
    "sentinel_unusable": ("relay/store/test_cluster_checks.py", "test_a_relay_checks_its_sentinels"),
    "embedded_data_unused": (
        "relay/network/test_lost_data.py",
        "test_embedded_data_that_is_left_behind_is_reported_until_it_is_renamed",
    ),
}
"""For a code, the test outside `problems/` that causes it by a real event, and sees it end."""


async def test_each_code_has_a_cause_and_a_row_in_the_docs():
    source = "".join(path.read_text() for path in ROOT.glob("relay/**/*.py"))
    codes = set(re.findall(r'\bnotice\(\s*"(\w+)"', source)) | {"disk_low", "disk_exhausted", *STORE_PROBLEMS}
    assert codes <= documented().keys()
    stories = "".join(path.read_text() for path in ROOT.glob("tests/relay/problems/*.py"))
    without_story = {code for code in documented() if f'"{code}"' not in stories}
    assert without_story == PATCHED.keys() | ELSEWHERE.keys()
    assert not missing(ELSEWHERE.values())
    of_network = "".join(path.read_text() for path in ROOT.glob("relay/network/**/*.py"))
    assert not re.findall(r'\bnotice\(\s*"(?!network_|partner_)\w+', of_network), "strangers would see this code"


@pytest.mark.release
@pytest.mark.parametrize("code", PATCHED)
async def test_a_problem_is_in_every_output(relay, code, monkeypatch):
    await until(lambda: gauge(relay.app.admin_address), equals={})
    PATCHED[code](relay.app, monkeypatch)
    await assert_everywhere(relay, code)


async def test_a_problem_of_other_processes_counts_once(relay, monkeypatch):
    async def scrape():
        total = MetricsSum()
        other = Metrics(notices=lambda _: readiness_notices(503, {}))
        for number, metrics in enumerate((relay.app.metrics, other, other)):
            total.update(number, metrics.text().decode())
        return total.text().encode()

    monkeypatch.setattr(relay.app, "_scrape", scrape)
    await assert_everywhere(relay, "not_ready")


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
