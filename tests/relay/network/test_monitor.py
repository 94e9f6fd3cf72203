"""What a relay shows about its network: contacts, the status page, the metrics and `rmb-relay status`."""

import asyncio
import json

import aiohttp
import pytest

from relay.cli import main
from relay.directory import contacts
from relay.directory.contacts import RENEW_S, Contact, ContactBook, read_contacts, version_in
from relay.network import fleet_reader, monitor
from relay.network.peer_state import RETIRED, PeerReport, PeerState, PeerStates
from relay.network.status import ListedRelay, NetworkStatus
from relay.processes.metrics_sum import MetricsSum
from rmb_peer.protocol.directory.facts import Relay
from tests.support.directory import key_of
from tests.support.named_network import named_relay
from tests.support.services import emptied
from tests.support.status_token import BEARER
from tests.support.waiting import NEVER_S, until


@pytest.mark.parametrize(
    ("agent", "version"),
    [
        ("rmb-peer/1.2.0 (directory)", "1.2.0"),
        ("rmb-peer/0.1.0", "0.1.0"),
        *((agent, "") for agent in ("", "Mozilla/5.0", "rmb-peer/1\x1b[2J", "rmb-peer/" + "1" * 99, "rmb-peer/1\n")),
    ],
)
def test_only_a_plain_version_is_kept(agent, version):
    assert version_in(agent) == version


async def test_contacts_are_renewed_while_connected_and_survive_a_full_redis(store_of_worker):
    async with emptied(store_of_worker) as redis:
        now = [100]
        book = ContactBook(redis, lambda: now[0])
        for twin in (1, 2):
            book.signed_in(twin, "rmb-peer/2 (directory)")
        now[0] = 110
        book.signed_out(2)
        await redis.config_set("maxmemory", "1")
        try:
            await book.write()
        finally:
            await redis.config_set("maxmemory", "0")
        now[0] += int(RENEW_S)
        await book.write()
        assert await read_contacts(redis, [1, 2, 3], now[0]) == {1: Contact(170, "2"), 2: Contact(110, "2")}


def test_a_removed_relay_reports_only_its_removal():
    relays = [ListedRelay("a", True, PeerState(10, 10, "401")), ListedRelay("b", False, PeerState())]
    assert NetworkStatus("acme", False, relays, PeerReport({}, RETIRED, []), 7, [], 1000).problems() == [RETIRED]


def test_a_silent_primary_is_a_problem_and_processes_do_not_add_up():
    relays = [ListedRelay("a", True, PeerState(10, 10, "timeout")), ListedRelay("b", False, None)]
    relays.append(ListedRelay("c", False, PeerState(999, 999)))
    status = NetworkStatus("acme", False, relays, PeerReport({}, "", []), 7, [], 1000)
    [problem] = status.problems()
    assert "primary relay, a," in problem and "rmb-relay promote" in problem and "timeout" in problem
    text, total = "".join(f"# TYPE {name} gauge\n{name} 1\n" for name, *_ in status.gauges()), MetricsSum()
    for process in (0, 1):
        total.update(process, text)
    assert total.text() == text


@pytest.mark.release
async def test_a_running_relay_shows_its_network(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(contacts, "WRITE_S", 0.01)
    monkeypatch.setattr(monitor, "GAUGES_S", 0.01)
    monkeypatch.setattr(fleet_reader, "FIRST_S", NEVER_S)  # the first view of the page must have all sites
    async with named_relay(tmp_path, "--admin-listen", "127.0.0.1:0") as relay:
        admin = f"http://{relay.app.admin_address}"
        porto, _, _ = [await relay.join(name, "shops") for name in ("porto", "faro", "gone")]
        await relay.command("remove", "gone")
        await relay.live.writer.add(Relay(key_of(9), "wss://127.0.0.1:1"))
        await PeerStates(relay.redis).add_dropped("faro joined ops")
        await relay.live.sync()

        async def contact():
            [site] = json.loads((await relay.command("sites", "porto", "--json"))[1])
            return site["version"], site["connected"], site["last_contact"] is not None

        async def metrics():
            async with aiohttp.request("GET", f"{admin}/metrics") as response:
                text = await response.text()
            assert "porto" not in text
            return "relay_network_problems 2\n" in text and "relay_network_sites 2\n" in text

        async def status(*flags, code=0):
            urls = ("--url", f"http://{relay.name}", "--admin-url", admin)
            assert await asyncio.to_thread(main, ["status", "--interval-s", "0", *urls, *flags]) == code
            return capsys.readouterr().out

        assert await contact() == (None, False, False)
        await until(metrics)  # the page shows the second problem only after an attempt to reach that relay
        client = relay.client(porto)
        client.user_agent_header = "rmb-peer/3.1 (directory)"
        async with client:
            await until(contact, equals=("3.1", True, True))
            async with aiohttp.request("GET", f"{admin}/page/events", headers=BEARER) as response:
                view = json.loads((await response.content.readline()).removeprefix(b"data: "))
            assert view["about"].startswith("Primary of the network acme") and len(view["problems"]) == 2
            tables = [view["sites"]["table"], *view["tables"]]
            rows, _, invited, *_ = ([[cell["text"] for cell in row] for row in one["rows"]] for one in tables)
            titles = ["Open invitations", "Refused since the start", "Latest recorded changes"]
            assert [one["title"] for one in tables][2:] == titles
            assert str(porto.id) not in str(invited)
            assert rows[1] == ["porto", "Connected, but sends no reports", "", "shops", str(porto.id), "3.1"]
            assert [card["level"] for card in view["cards"]] == ["can wait", "can wait"]
        await until(contact, equals=("3.1", False, True))
        await until(metrics)
        (config := tmp_path / "relay.toml").write_text(f'redis = "{relay.redis_url}"\n')
        shown = await status("--config", str(config))
        assert "No contact with the relay 127.0.0.1:1" in shown and "faro joined ops" in shown and "porto" in shown
        await status("--check", code=1)
        await status("--check", "--config", str(config), code=1)
        brief = json.loads(await status("--json"))["network"]
        assert (brief["name"], brief["role"], brief["site_count"], len(brief["problems"])) == ("acme", "primary", 2, 2)
