"""Turns on a partner's link, in simulated time."""

from collections import Counter

import pytest

from relay.directory.partner_rate import PAUSE_S_MIN, cost_of, is_at_limit
from relay.federation.outbound.outbox import PAGE_ENTRIES_MAX
from relay.federation.outbound.readers import FairReader
from rmb_peer.protocol.large_envelope import source_twin
from rmb_peer.protocol.link.outcomes import Allowance
from rmb_peer.protocol.names import STREAM_UID_PREFIX
from rmb_peer.runtime.token_bucket import Bucket, Rate
from tests.support.relay import request
from tests.support.relay_sender import Outbox


async def test_shares_do_not_depend_on_sizes_or_the_number_of_flows():
    reader, used = FairReader(outbox := Outbox(), ""), Counter()
    for number in range(500):
        outbox.put(request(1, 10 + number).SerializeToString())
        outbox.put(request(2, 9, payload=bytes(65536)).SerializeToString())
        outbox.put(request(3, 9, f"{STREAM_UID_PREFIX}{number}").SerializeToString())
    while used.total() < 900:
        for queued in (await reader.read()).entries:
            used[source_twin(queued.data)] += cost_of(1, len(queued.data))
    assert len(used) == 3 and max(used.values()) - min(used.values()) < 9


@pytest.mark.parametrize("uids", [("plain", STREAM_UID_PREFIX), (STREAM_UID_PREFIX, "plain")])
async def test_neither_kind_waits_for_a_backlog_of_the_other_between_the_same_sites(uids):
    reader = FairReader(outbox := Outbox(), "")
    for uid in [uids[0]] * 100 + [uids[1]]:
        last = outbox.put(request(1, 9, uid).SerializeToString())
    assert last in (await reader.read()).entries[:2]


@pytest.mark.parametrize("size", [20, 128 * 1024])
async def test_overlapping_batches_keep_to_the_rate(size):
    link, flying, sent = FloodedLink(200, 0.2, size), [], 0
    link.reader.allow(Allowance(200, 0), [])
    while link.now_s < 5:
        link.now_s += 0.02
        if len(flying) == 10 and (ended := flying.pop(0)):
            link.reader.allow(Allowance(200, 0), ended)
        flying.append((await link.reader.read({one.id for batch in flying for one in batch})).entries)
        sent += sum(cost_of(1, len(one.data)) for one in flying[-1])
    assert 750 < sent < 1050


class FloodedLink:
    def __init__(self, per_s, round_trip_s, size):
        self.per_s, self.round_trip_s, self.now_s, self.outbox = per_s, round_trip_s, 0.0, Outbox()
        self.bucket, self.reader = Bucket(Rate(per_s, 2 * per_s)), FairReader(self.outbox, "", lambda: self.now_s)
        data = request(1, 9, payload=bytes(size)).SerializeToString()
        for _ in range(1500):
            self.outbox.put(data)

    async def send(self):
        self.reader.all_read = False
        batch = (await self.reader.read()).entries
        self.now_s += self.round_trip_s / 2
        if wait_s := self.bucket.wait_s(0, self.now_s):
            self.now_s += max(wait_s, PAUSE_S_MIN)
        self.bucket.spend(cost_of(len(batch), sum(len(one.data) for one in batch)), self.now_s)
        self.now_s += self.round_trip_s / 2
        self.allowance = Allowance(self.per_s, max(0, int(self.bucket.tokens)))
        self.reader.allow(self.allowance, batch)
        return batch


@pytest.mark.parametrize(("round_trip_s", "size"), [(0.001, 20), (0.001, 128 * 1024), (0.2, 20)])
async def test_a_flood_gets_the_whole_rate_but_hardly_delays_a_request(round_trip_s, size):
    link = FloodedLink(200, round_trip_s, size)
    while link.now_s < 4:
        await link.send()
    assert is_at_limit(link.allowance)
    began_s = link.now_s
    await link.send()  # the request has just missed this batch
    assert link.outbox.put(request(2, 9).SerializeToString()) in await link.send()
    assert link.now_s - began_s < 2 * round_trip_s + 0.06


async def test_below_the_rate_batches_are_full():
    link = FloodedLink(200, 0.35, 20)
    assert {len(await link.send()) for _ in range(20)} == {PAGE_ENTRIES_MAX}
    assert not is_at_limit(link.allowance)
