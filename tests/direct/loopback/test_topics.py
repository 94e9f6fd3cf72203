"""Topics of real gateways over direct links, and through swarms of iroh-gossip."""

import asyncio
import shutil
import subprocess
from contextlib import AsyncExitStack, contextmanager

import pytest

from rmb_peer.commands import keys
from tests.faults.topics import check_campaign
from tests.support.iroh_nodes import start_join
from tests.support.own_network import is_alone
from tests.support.processes import run_here
from tests.support.shared_network import shared_network, tidy_network
from tests.support.topics import DIRECT, HTTP, all_direct, heard, joined, publish, subscribe, until_counted

pytestmark = pytest.mark.asyncio(loop_scope="module")

shared = shared_network(HTTP + DIRECT, HTTP + DIRECT)
net = tidy_network()


async def linked(net, topic):
    for place in net.sites:
        await subscribe(place, topic)
    await joined(*net.sites, topic=topic)
    await all_direct(*net.sites)


@contextmanager
def without_udp():
    """A firewall in this network of our own."""
    assert is_alone()

    def rule(words):
        for family in ("-4", "-6"):
            subprocess.run(["ip", family, "rule", *words.split()], check=family == "-4")

    for words in ("add priority 2 lookup local", "del priority 0", "add priority 1 ipproto udp blackhole"):
        rule(words)
    try:
        yield
    finally:
        rule("del priority 1")


@pytest.mark.slow
async def test_joining_by_ticket(net, tmp_path):
    """Two topics of gateways meet in a swarm, and nothing comes back; who is killed returns as the same node."""
    a, b = net.sites
    await subscribe(a, "left")
    await subscribe(b, "right")
    async with AsyncExitStack() as stack:
        first = await start_join(stack, a, "left", "--iroh", "ab" * 32, "--alpn", "mine")
        flags = ("--ticket", first.ticket, "--alpn", "mine", "--key-file", str(tmp_path / "key"))
        for life in (1, 2):
            second = await start_join(stack, b, "right", *flags)
            for place, topic in ((b, "right"), (a, "left")):
                await publish(place, topic, f"{topic} {life}")
                assert [(await heard(each, 1))[0][2] for each in (a, b)] == [f"{topic} {life}"] * 2
            assert len(first.neighbors) == 1
            (second.process.kill if life == 1 else second.process.terminate)()
            await second.process.wait()
        assert second.process.returncode == 0, second.other
        await first.until(lambda node: not node.neighbors)


@pytest.mark.slow
async def test_keys_that_rotate(net, tmp_path):
    """An author with a working key is heard under its old id; when that key is revoked, its direct link ends."""
    a, b = net.sites
    await linked(net, "keys")
    key, with_root = str(tmp_path / "key"), a.gateway.arguments

    async def change(*words):
        ended = await run_here(keys.main, *words, "--relay", net.relay.url, env=a.gateway._env)
        assert ended.code == 0, ended.err

    await change("rotate", "--out", key)
    await a.gateway.stop()
    a.gateway.arguments += ("--mnemonic-file", key)
    await a.gateway.start()
    a.gateway.arguments = with_root
    await joined(a, b, topic="keys")
    await all_direct(a, b)
    await change("revoke", "--all")
    await until_counted(lambda counts: not counts["direct_neighbors"], b)
    await a.gateway.kill()


@pytest.mark.slow
async def test_a_suspension_ends_the_direct_link(net):
    a, b = net.sites
    await linked(net, "suspended")
    await net.relay.change_twin("suspend", a.twin)
    await until_counted(lambda counts: not (counts["neighbors"] or counts["direct_neighbors"]), b)
    await until_counted(lambda counts: not counts["direct_neighbors"], a)
    await net.relay.change_twin("resume", a.twin)
    await b.gateway.event("the registry lists twins as active")
    await a.gateway.kill()


@pytest.mark.slow
async def test_direct_links_need_no_relay(net):
    """Small and large messages cross while it is dead."""
    await linked(net, "direct")
    await net.relay.kill()
    texts = ["small", "x" * 2**20, *map(str, range(500))]
    await publish(net.sites[0], "direct", *texts)
    for place in net.sites:
        assert [text for _, _, text in await heard(place, len(texts))] == texts


@pytest.mark.long_simulation
@pytest.mark.skipif(not shutil.which("ip"), reason="needs `ip` of iproute2")
async def test_relays_take_over_and_hand_back(net):
    """What went into a link that died without a word still arrives."""
    await linked(net, "cut")
    with without_udp():
        async with asyncio.timeout(25):  # sooner than idle neighbors compare what they have
            await joined(*net.sites, topic="cut")
        await until_counted(lambda counts: not counts["direct_neighbors"], *net.sites)
    await all_direct(*net.sites)
    await joined(*net.sites, topic="cut")


@pytest.mark.long_simulation
@pytest.mark.timeout(1200)
async def test_faults_under_load(tmp_path):
    """Five gateways with direct links and two without."""
    await check_campaign(tmp_path, [DIRECT] * 5 + [()] * 2, topics=3, rounds=4, per_s=100, away_s=10, seed=3)
