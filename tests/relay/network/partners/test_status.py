"""What a relay shows about its partners."""

import asyncio
import json
import time

import aiohttp
import pytest

from relay.cli import main
from relay.federation.outbound.health import RelayHealth
from relay.federation.outbound.outbox_records import OutboxView
from relay.network import monitor
from relay.network.partners import client, follower
from relay.network.partners.link_state import LinkState, LinkStates
from relay.network.partners.status import Outbox, PartnerStatus, partner_families, read_partners
from relay.network.peer_state import PeerReport
from relay.network.status import NetworkStatus
from relay.processes.metrics_sum import MetricsSum
from rmb_peer.monitoring.prometheus import family
from rmb_peer.protocol.directory.partner_facts import Partner
from rmb_peer.registry.errors import RegistryUnavailable
from tests.support.directory import key_of
from tests.support.named_network import named_relay
from tests.support.partners import make_partners, partner_command, share
from tests.support.relay import request
from tests.support.status_token import BEARER
from tests.support.waiting import until

NOW_S = 1000
STUCK = Outbox("a.b.partner.invalid", "far", OutboxView(2, 9, 900), RelayHealth(1, error="full", failed_at_s=990))
LATE = STUCK._replace(health=RelayHealth())


def status_of(state, *outboxes):
    return PartnerStatus(Partner(key_of(1), "acme", ""), state, [], {7: "shop"}, {}, [], list(outboxes))


@pytest.mark.parametrize(
    ("status", "link", "problem"),
    [
        (status_of(LinkState()), "connecting", None),
        (status_of(LinkState(990, 990)), "up", None),
        (status_of(LinkState(990, 990, asks_every_s=45, since_s=980)), "connecting", None),
        (status_of(LinkState(990, 990, asks_every_s=45, since_s=1, asked_s=950)), "up", None),
        (status_of(LinkState(990, 990, asks_every_s=45, since_s=1, asked_s=900)), "one-way", "does not reach"),
        (status_of(LinkState(990, 0)), "catching up", None),
        (status_of(LinkState(990, 990, error="timeout")), "retrying", None),
        (status_of(LinkState(error="timeout")), "down", "Last error: timeout"),
        (status_of(LinkState(900, 900)), "down", "No contact with the partner acme"),
        (status_of(LinkState(990, 990), STUCK), "not sending", "federation retry a.b.partner.invalid`. far: full"),
        (status_of(LinkState(990, 990, not_imported=[1, 2, 3, 4])), "up", "1, 2, 3 and 1 more. Ask its operator"),
        (status_of(LinkState(990, 990, not_imported_there=[7, 8])), "up", "in use there: shop. To give them new ids"),
        (status_of(LinkState(990, 990, throttled_in=(999, 200), throttled_out=(999, 200))), "up", None),
        (status_of(LinkState(990, 990, throttled_out=(999, 200)), LATE), "up", "raise --partner-rate"),
        (status_of(LinkState(990, 990, throttled_out=(900, 200)), LATE), "up", "a receiver is too slow"),
        (status_of(LinkState(990, 990, over_limit=[5])), "up", "at most 1000"),
        (status_of(LinkState(990, 990, not_exported=3)), "up", "3 sites are not shared"),
        (status_of(LinkState(990, 990, problems=["x" * 9999])), "up", "x…"),
    ],
)
def test_a_link_is_up_only_if_that_was_observed(status, link, problem):
    assert status.link(NOW_S) == link
    assert [problem in text for text in status.problems(NOW_S)] == [True] * bool(problem)


def test_the_status_has_few_problems_of_many_partners():
    status = NetworkStatus("a", True, [], PeerReport({}, "", []), 0, [], NOW_S, partners=[status_of(LinkState(1))] * 99)
    assert len(status.problems()) == 11 and "89 more" in status.problems()[-1]


def test_processes_add_up_only_their_rejections():
    families = partner_families([status_of(LinkState(990, 990), STUCK)], {("acme", "outbound"): 4}, NOW_S)
    text, total = "".join(f"{line}\n" for one in families for line in family(*one)), MetricsSum()
    for process in (0, 1):
        total.update(process, text)
    assert total.text() == text.replace("} 4", "} 8") != text


@pytest.mark.release
async def test_a_running_relay_shows_its_partner(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(monitor, "GAUGES_S", 0.05)
    async with named_relay(tmp_path / "acme", "--admin-listen", "127.0.0.1:0") as acme:
        admin = f"http://{acme.app.admin_address}"

        async def listed(*names):
            [one] = await partner_command(acme, "list")
            return [one[name] for name in names]

        async def metrics():
            async with aiohttp.request("GET", f"{admin}/metrics") as response:
                return {line for line in (await response.text()).splitlines() if line.startswith("relay_partner_")}

        async def has_metrics(**values):
            return {f'relay_partner_{name}{{partner="globex"}} {n}' for name, n in values.items()} <= await metrics()

        assert "no partners" in (await acme.command("partner", "list"))[1] and not await metrics()
        assert (await acme.command("partner", "list", "globex"))[0] == 1
        async with named_relay(tmp_path / "globex", network="globex") as globex:
            await make_partners(acme, globex)
            porto, _, guest = await acme.join("porto", "shops"), await acme.join("hq"), await globex.join("purchasing")
            await partner_command(acme, "share", "globex", "@shops")
            await share(globex, acme, guest)
            sites = [{"twin": porto.id, "name": "porto"}], [{"twin": guest.id, "name": "purchasing@globex"}]
            await until(lambda: listed("link", "groups", "exported", "imported"), equals=["up", ["shops"], *sites])
            await until(lambda: has_metrics(up=1, exported=1, imported=1, waiting=0, problems=0))
        async with acme.client(porto) as client:
            await client.send(request(porto.id, guest.id, "waits").SerializeToString())
            await until(lambda: has_metrics(up=0, waiting=1, problems=1))

        async def is_unreachable():
            return "cannot be reached" in ((await listed("last_error"))[0] or "")

        await until(is_unreachable)

        await LinkStates(acme.redis).set_not_imported_there(globex.live.network.key, [porto.id])
        async with aiohttp.request("GET", f"{admin}/page/events", headers=BEARER) as response:
            view = json.loads((await response.content.readline()).removeprefix(b"data: "))
        [[row]] = (one["rows"] for one in view["tables"] if one["title"] == "Partners")
        assert [cell["text"] for cell in row[3:5]] == ["porto (with @shops)", "purchasing@globex"]
        assert any("in use there: porto" in problem for problem in view["problems"])
        (config := tmp_path / "relay.toml").write_text(f'redis = "{acme.redis_url}"\n')
        urls = ("--url", f"http://{acme.name}", "--admin-url", admin)
        await asyncio.to_thread(main, ["status", "--interval-s", "0", *urls, "--config", str(config)])
        assert "purchasing@globex" in capsys.readouterr().out
        assert "but not imported there" in (await acme.command("partner", "list", "globex"))[1]

        await partner_command(acme, "end", "globex")
        assert await listed("link", "exported", "imported", "problems") == ["ended", [], [], []]
        await until(metrics, equals=set())


@pytest.mark.slow
async def test_a_relay_that_its_partner_cannot_reach_is_not_up(tmp_path, monkeypatch):
    monkeypatch.setattr(follower, "CONTACT_S_MAX", 1)
    monkeypatch.setattr(follower, "WAIT_S", 0)
    monkeypatch.setattr(follower, "RETRY_S_MAX", 0.2)
    async with named_relay(tmp_path / "a") as acme, named_relay(tmp_path / "b", network="globex") as globex:
        closed, post = {globex.name}, client.PartnerClient.post

        async def through_firewall(self, relay, *more, **options):
            if relay.name in closed:
                raise RegistryUnavailable("blocked")
            return await post(self, relay, *more, **options)

        async def link():
            [one] = await read_partners(globex.redis, globex.live.directory.partners, time.time())
            return one.link(time.time())

        monkeypatch.setattr(client.PartnerClient, "post", through_firewall)
        await make_partners(acme, globex)
        await until(link, equals="one-way")
        closed.clear()
        await until(link, equals="up")
