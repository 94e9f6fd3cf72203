"""The receiver asks the gate before it looks up a sender, verifies a message or reports an error."""

import asyncio
import time
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from rmb_peer.endpoint import receiver
from rmb_peer.endpoint.outsiders import BURST, MESSAGE_BYTES
from rmb_peer.protocol.envelope import MESSAGE_BYTES_MAX
from rmb_peer.protocol.errors import InvalidSignature
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.pb.sealed_pb2 import Box
from rmb_peer.protocol.twin import Twin
from tests.endpoint.test_batches import frames, receiving
from tests.endpoint.test_gate import costly
from tests.gateway.test_partner_rules import DEPOT, OWN, SHOP, WAREHOUSE, Site
from tests.support.guests import guest
from tests.support.waiting import until

UNSHARED = guest(WAREHOUSE, "warehouse")._replace(stated=(9, 9), is_shared=False)


class Receiving(Site):
    """A real gate, and a receiver whose other parts only record the work that a message causes."""

    def __init__(self, **settings):
        super().__init__(**settings)
        self.work = work = Mock()
        work.registry.peek.return_value = Twin(SHOP, bytes(32), frozenset(), None)
        who = SimpleNamespace(twin_id=OWN, session=None)
        parts = (work.registry, work.inbox, work.crypto, work.tasks, work.journal, work.to)
        self._receiver = receiver.Receiver(who, *parts, gate=self.gate)

    async def run_tasks(self):
        while self.work.tasks.create_task.call_args_list:
            await self.work.tasks.create_task.call_args_list.pop(0).args[0]

    def work_for(self, twin, age_s=0):
        envelope = Envelope(uid="1", source={"twin": twin}, destination={"twin": OWN}, request={"command": "work"})
        envelope.MergeFrom(Envelope(timestamp=int(time.time()) - age_s, expiration=600))
        self.work.reset_mock()
        self._receiver._receive(frames(envelope))
        return [name for name, *_ in self.work.mock_calls]


async def test_an_unshared_guest_causes_no_work():
    site = Receiving(allow=["*@acme:*"])
    assert "crypto.open" in site.work_for(WAREHOUSE)
    site.view.tell(UNSHARED)
    assert site.work_for(WAREHOUSE) == []


async def test_a_guest_that_is_unshared_during_its_lookup_is_not_verified():
    def unshare(twin):
        site.view.tell(UNSHARED)
        return site.work.registry.peek.return_value

    site = Receiving(allow=["*@acme:*"])
    site.work.registry.peek.side_effect = unshare
    assert site.work_for(WAREHOUSE) == ["registry.peek"]


@pytest.mark.parametrize(("age_s", "work"), [(0, "crypto.open"), (100_000, "to.refused")])
@pytest.mark.parametrize(("twin", "rules"), [(SHOP, {"allow": ["8:*"]}), (WAREHOUSE, {})])
async def test_an_outsider_without_budget_causes_no_work(twin, rules, age_s, work):
    site = Receiving(**rules)
    assert work in site.work_for(twin, age_s)
    site.gate.outsiders.charge(twin, BURST * MESSAGE_BYTES)
    assert site.work_for(twin, age_s) == []


async def test_an_epoch_is_not_shared_with_another_header():
    async with receiving() as (endpoint, handler, envelope):
        other = Envelope.FromString(envelope.SerializeToString())
        other.epoch = b"forged"
        assert endpoint.pool.inbox.pass_on(frames(envelope, other))
        assert len(handler.got) == 2
        await until(lambda: endpoint.counts["InvalidSignature"])


async def test_unknown_senders_cause_a_limited_number_of_refreshes(monkeypatch):
    monkeypatch.setattr(receiver, "RECHECKS_MAX", 1)
    site = Receiving()
    site.work.registry.peek.return_value = None
    site.work.tasks.create_task.side_effect = lambda coroutine: coroutine.close()
    assert "tasks.create_task" in site.work_for(SHOP)
    assert site.work_for(SHOP) == ["registry.peek", "to.refused"]


async def test_a_payload_that_would_expand_beyond_the_limit_is_not_opened(monkeypatch):
    async with receiving() as (endpoint, _, envelope):
        monkeypatch.setattr(receiver, "open_box", lambda *_: Box(decompressed_bytes=MESSAGE_BYTES_MAX + 1))
        assert endpoint.pool.inbox.pass_on(frames(envelope))
        assert endpoint.counts["BadCompression"] == 1


@pytest.mark.parametrize("limit", ["UNSETTLED_MAX", "UNSETTLED_BYTES_MAX"])
async def test_reading_pauses_while_too_much_is_unacknowledged(monkeypatch, limit):
    async with receiving() as (endpoint, handler, envelope):
        monkeypatch.setattr(receiver, limit, 1)
        assert endpoint.pool.inbox.pass_on(frames(envelope, envelope))
        for arrival in handler.got[-2:]:
            assert not endpoint._receiver._has_capacity.is_set()
            arrival.settle()
        assert endpoint._receiver._has_capacity.is_set()


def expanding(twin):
    arrival = costly(twin, "work", size=receiver.LARGE_BYTES + 1)
    arrival.sender = Twin(twin, bytes(32), frozenset(), None)
    return arrival


async def test_a_partner_has_one_quota_for_compressed_requests_until_they_are_opened(monkeypatch):
    monkeypatch.setattr(receiver, "COMPRESSED_BYTES_MAX", 1)
    site = Receiving(allow=["7,*@acme:*"])
    site._receiver._open_large = AsyncMock()
    for twin in (WAREHOUSE, DEPOT, SHOP):
        site._receiver._enqueue(expanding(twin))
    await site.run_tasks()
    ((arrival, error),) = [call.args for call in site.work.to.denied.call_args_list]
    assert arrival.source.twin == DEPOT and isinstance(error, receiver.NoRoom)
    assert not site._receiver._compressed_bytes


async def test_opening_one_request_frees_only_its_part_of_the_quota():
    site = Receiving()
    charged = []
    site._receiver._open_large = AsyncMock(
        side_effect=lambda _: charged.append(site._receiver._compressed_bytes.total())
    )
    site._receiver._enqueue(expanding(SHOP))
    site._receiver._enqueue(expanding(SHOP))
    await site.run_tasks()
    assert charged == [2 * (receiver.LARGE_BYTES + 1), receiver.LARGE_BYTES + 1]


async def test_a_stray_compressed_response_is_not_opened():
    site = Receiving()
    response = costly(SHOP, "work")
    response.kind = "response"
    site._receiver._enqueue(response)
    await site.run_tasks()
    site.work.to.denied.assert_called_once_with(response, None)


async def test_nothing_expands_while_too_much_is_unacknowledged(monkeypatch):
    monkeypatch.setattr(asyncio, "to_thread", expand := AsyncMock(side_effect=InvalidSignature("forged")))
    site = Receiving()
    site._receiver._has_capacity.clear()
    arrival = expanding(SHOP)
    arrival.rechecked = True
    opening = asyncio.create_task(site._receiver._open_large(arrival))
    await asyncio.sleep(0)  # the task's first step
    assert not expand.called
    site._receiver._has_capacity.set()
    await opening
    assert expand.called


async def test_a_frame_that_was_cut_off_is_rejected_as_too_large():
    site = Receiving()
    site._receiver._message_bytes_max = 100
    envelope = Envelope(uid="1", source={"twin": SHOP}, destination={"twin": OWN}, request={"command": "work"})
    envelope.MergeFrom(Envelope(timestamp=int(time.time()), expiration=600, plain=bytes(200)))
    site._receiver._receive([receiver.ReceivedFrame(envelope.SerializeToString()[:101], site.work.done)])
    assert [name for name, *_ in site.work.mock_calls] == ["to.refused", "done"]
    error, about = site.work.to.refused.call_args.args
    assert isinstance(error, receiver.TooLargeForReceiver) and about.uid == "1"


@pytest.mark.parametrize(("epoch", "refreshes"), [(None, 1), (Mock(), 0)], ids=["format 1", "format 2"])
async def test_a_forgery_causes_at_most_one_refresh(epoch, refreshes):
    site = Receiving()
    site.work.registry.refresh = AsyncMock(return_value=site.work.registry.peek.return_value)
    arrival = costly(SHOP, "work")
    arrival.epoch = epoch
    for _ in range(2):
        site._receiver._opened(arrival, InvalidSignature("forged"))
        await site.run_tasks()
    assert site.work.registry.refresh.call_count == refreshes
    assert site.work.to.refused.called
