"""An ordered list with real processes: a px member, a relay and a gateway."""

import pytest

from tests.px.campaigns.cluster import cluster, start
from tests.support.processes import run_peer
from tests.support.programs import network


@pytest.mark.smoke
async def test_messages_come_out_with_the_numbers_of_their_receipts(tmp_path):
    async with cluster(names=("alpha",), out="none") as members:
        await start(members)
        async with network(tmp_path, ("--order", str(members[0].config), "--order-groups", "g")) as net:
            (site,) = net.sites
            sent = await run_peer("order", "send", "g", "-", "-r", site.store.url, stdin=b"one\ntwo\n")
            read = await run_peer("order", "listen", "g", "--count", "2", "-r", site.store.url)
    first, second = sent.out.split()
    assert read.out == b"%b\t%d\tone\n%b\t%d\ttwo\n" % (first, site.twin, second, site.twin)
