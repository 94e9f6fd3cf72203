"""What relays show of their sites' contacts and problems, and to whom."""

import json
import re
from contextlib import AsyncExitStack
from itertools import pairwise

import aiohttp
import pytest

from relay.directory import contacts
from relay.directory.site_reports import CODES_MAX, OTHER, SiteReports
from relay.network import site_metrics
from relay.store import keys
from rmb_peer.commands.joining.directory import SiteDirectory
from rmb_peer.gateway.monitoring import problem_reports
from rmb_peer.protocol.problem_reports import END
from rmb_peer.transport.client_socket import ClientSocket
from tests.commands.joining.test_network import gateway, join
from tests.support.cluster import cluster, shard_of, tolerate_stalls
from tests.support.named_network import named_relay, relay_on
from tests.support.ports import server_port
from tests.support.status_token import BEARER
from tests.support.waiting import until

ADMIN = ("--admin-listen", "127.0.0.1:0")


@pytest.fixture(autouse=True)
def short_times(monkeypatch):
    monkeypatch.setattr(contacts, "WRITE_S", 0.02)
    monkeypatch.setattr(problem_reports, "CHECK_S", 0.05)


async def get(address, path="/metrics/sites", headers=BEARER):
    async with aiohttp.request("GET", f"http://{address}{path}", headers=headers) as response:
        return response.status, await response.text()


async def series(relay):
    """Return the site and the code, if any, of each series of a contact or a present problem."""
    text = (await get(relay.app.admin_address))[1]
    return re.findall(r'relay_site_(?:last_contact\w+|problems)\{site="(\w+)"(?:,code="(\w+)")?', text)


async def listed(relay):
    return [site["problems"] for site in json.loads((await relay.command("sites", "--json"))[1])]


def test_a_site_cannot_invent_codes_without_end():
    reports, shown = SiteReports(), set()
    for connection in range(2 * CODES_MAX):
        reports.on_pong(7, connection, b"problem c%d error" % connection)
        assert not reports.unwritten
        reports.on_pong(7, connection, END)
        shown.update(reports.unwritten.pop(7))
        reports.closed(connection)
        reports.renew()
    assert len(shown) == CODES_MAX + 1 and (OTHER, "error") in shown


@pytest.mark.release
async def test_an_invited_site_reports_the_outage_of_one_relay_to_the_other(tmp_path, monkeypatch):
    sent, send = {}, ClientSocket.send_pongs

    def record(socket, pongs):
        sent.setdefault(socket, []).append(pongs)
        send(socket, pongs)

    monkeypatch.setattr(ClientSocket, "send_pongs", record)
    async with named_relay(tmp_path / "a", *ADMIN) as first, AsyncExitStack() as stack:
        port = server_port()
        joining = await first.invite("--relay")
        second = await stack.enter_async_context(named_relay(tmp_path / "b", join=joining, port=port))
        invitation = await first.invite("--for", "porto")
        assert (await join(invitation, tmp_path / "p"))["report_problems"]
        async with gateway(tmp_path / "p"):
            await until(lambda: listed(second), equals=[[]])
            await second.app.__aexit__()
            await until(lambda: series(first), equals=[("porto", ""), ("porto", "relay_disconnected")])
            await second.redis.delete(*await second.redis.keys(keys.SITE_PROBLEMS + "*"))
            flags = ("--tls", "off", "--join", joining.text())
            async with relay_on(second.redis, second.redis_url, tmp_path / "b", *flags, port=port):
                await until(lambda: listed(second), equals=[[]])
                await until(lambda: series(first), equals=[("porto", "")])
        await until(lambda: listed(first), equals=[None])
        assert await series(first) == [("porto", "")]
        await first.app.network.monitor.contacts.write()
        assert not await first.redis.exists(keys.VANISHED)
    assert all(before != after for reports in sent.values() for before, after in pairwise(reports))
    file = tmp_path / "p" / "gateway.toml"
    file.write_text("report-problems = false\n" + file.read_text())
    assert not SiteDirectory(file.parent, invitation, None).config.report_problems


@pytest.mark.release
async def test_series_follow_the_directory_and_are_bounded(tmp_path, monkeypatch):
    monkeypatch.setattr(contacts, "RENEW_S", 0.5)
    async with named_relay(tmp_path, *ADMIN) as relay:
        faro, porto, _ = [await relay.join(name) for name in ("faro", "porto", "unseen")]
        async with relay.client(faro), relay.client(porto) as client:
            for payload in (b"problem disk_full critical", b"problem <b> error", END):
                await client.pong(payload)
            await until(lambda: relay.redis.delete(f"{keys.SITE_PROBLEMS}{porto.id}"))
            await until(lambda: listed(relay), equals=[None, [{"code": "disk_full", "severity": "critical"}], None])
            await relay.command("rename", "porto", "braga")
            await until(lambda: series(relay), equals=[("braga", ""), ("faro", ""), ("braga", "disk_full")])
            monkeypatch.setattr(site_metrics, "SERIES_MAX", 1)
            assert "relay_sites_omitted 1\n" in (await get(relay.app.admin_address))[1]
            await relay.command("remove", "braga")
            assert await series(relay) == [("faro", "")]
            assert (await get(relay.app.admin_address, headers={}))[0] == 401


@pytest.mark.release
async def test_the_problems_of_a_closed_site_stay_until_it_reports_again(tmp_path):
    async with named_relay(tmp_path, *ADMIN) as relay:

        async def metrics_with_code():
            return re.findall(r'(\w+)\{site="porto",code="disk_low"', (await get(relay.app.admin_address))[1])

        porto = await relay.join("porto")
        async with relay.client(porto) as client:
            await client.pong(b"problem disk_low warning")
            await client.pong(END)
            await until(metrics_with_code, equals=["relay_site_problems"])
        await until(metrics_with_code, equals=["relay_site_left_problem_timestamp_seconds"])
        async with relay.client(porto) as client:
            await client.pong(END)
            await until(lambda: listed(relay), equals=[[]])
        await until(lambda: listed(relay), equals=[None])
        assert await metrics_with_code() == []


@pytest.mark.ci_rows("True")
@pytest.mark.slow
@pytest.mark.parametrize("has_token", [False, True])
async def test_the_public_port_names_sites_only_for_the_token(tmp_path, has_token):
    (file := tmp_path / "token").write_text(token := "0123456789abcdef")
    flags = ("--public-metrics=all", *[f"--status-token-file={file}"] * has_token)
    async with named_relay(tmp_path, *flags) as relay, relay.client(await relay.join("porto")):
        await until(lambda: relay.redis.exists(keys.CONTACTS))
        assert (await get(relay.name, headers={}))[0] == 401
        assert "porto" not in (await get(relay.name, "/metrics"))[1]
        token = token if has_token else (await relay.redis.get(keys.STATUS_TOKEN)).decode()
        assert "porto" in (await get(relay.name, headers={"Authorization": f"Bearer {token}"}))[1]


@pytest.mark.slow
async def test_series_stay_while_a_shard_hangs(tmp_path, monkeypatch):
    """Each shard hangs in turn, also those of the directory and the contacts. Reports are still written."""
    tolerate_stalls(monkeypatch)
    flags = ("--network=acme", "--tls=off", *ADMIN)
    async with cluster(tmp_path) as (nodes, _), relay_on(None, nodes[0].url, tmp_path, *flags) as relay:
        sites = {}

        def outside(shard):
            """Return the sites whose session is on another shard, and those whose report is too."""
            seen = [name for name, site in sites.items() if shard_of(keys.presence_key(site.id)) != shard]
            return seen, [name for name in seen if shard_of(f"{keys.SITE_PROBLEMS}{sites[name].id}") != shard]

        while not all(0 < len(outside(shard)[1]) < len(sites) for shard in range(len(nodes))):  # ids are random
            name = f"s{len(sites):02}"
            sites[name] = await relay.join(name)
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(relay.client(site)) for site in sites.values()]
            await until(lambda: series(relay), equals=[(name, "") for name in sites])
            last = {}
            for shard, node in enumerate(nodes):
                _, whole = outside(shard)
                last |= dict.fromkeys(whole, f"c{shard}")
                with node.frozen():
                    await until(relay.app.metrics.shards_unavailable)
                    for client in clients:
                        await client.pong(b"problem c%d error" % shard)
                        await client.pong(END)
                    expected = [(name, "") for name in sites] + sorted(last.items())
                    await until(lambda: series(relay), equals=expected)
                    assert f"relay_sites_unread {len(sites) - len(whole)}\n" in (await get(relay.app.admin_address))[1]
                await until(relay.app.metrics.shards_unavailable, equals=0)
            assert "relay_sites_unread 0\n" in (await get(relay.app.admin_address))[1]
