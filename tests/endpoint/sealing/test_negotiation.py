"""Which format gateways use with each other when records hold no prekeys, as on tfchain (spec sealed 5)."""

import asyncio
import base64
import os
from functools import partial
from unittest.mock import Mock

import pytest

from rmb_peer.endpoint.sealing import negotiation, own_prekeys
from rmb_peer.endpoint.sealing.offline_receivers import OfflineReceivers
from rmb_peer.endpoint.workers.pool import open_workers
from rmb_peer.protocol.envelope import relay_error
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.runtime.concurrency.tasks import end_tasks
from tests.support.direct_peer import direct_peer
from tests.support.gateways import new_identity, running_node
from tests.support.programs import now_s, payload
from tests.support.scripted_relay import scripted_relay
from tests.support.steady_clock import steady_clock
from tests.support.waiting import until

pytestmark = pytest.mark.slow

ECHO = "msgbus.test.echo"


@pytest.fixture
async def relay():
    async with scripted_relay() as relay:
        yield relay


@pytest.fixture
def node(relay):
    return partial(running_node, MemoryRegistry(), [relay.url])


async def round_trip(a, b, **changes):
    a.request(b.twin.id, **changes)
    b.respond(request := await b.popped(ECHO))
    assert payload(await a.popped("my-ret")) == b'"ok"'
    return request


async def met_and_gone(a, node, relay, **formats):
    async with node(**formats) as b:
        await round_trip(b, a)
        await a.until_idle()  # otherwise the relay may deliver the response again, to the next run of `b`
    await relay.until(lambda: b.twin.id not in relay.connections)
    return b


def formats(relay):
    return [2 if envelope.epoch else 1 for envelope in relay.received]


@pytest.mark.parametrize(
    ("asker", "asked", "expected"),
    [
        ({}, {}, [1, 2, 2, 2]),
        ({"most_format": 1}, {}, [1] * 4),
        ({}, {"most_format": 1}, [1] * 4),
        ({"least_format": 2}, {}, [2] * 8),
        ({"least_format": 2, "allow": ("99:x",)}, {"least_format": 2}, [2] * 8),
    ],
)
async def test_formats_of_two_round_trips(node, relay, asker, asked, expected):
    async with node(**asker) as a, node(**asked) as b:
        for _ in range(2):
            assert (await round_trip(a, b))["sealed"]
    assert formats(relay) == expected


async def test_relays_see_no_command_tag_type_or_error(node, relay):
    async with node(least_format=2) as a, node() as b:
        a.request(b.twin.id, cmd="secret", tag="secret,fail-fast", shm="text/secret")
        request = await b.popped("msgbus.secret")
        b.respond(request, err={"code": 255, "message": "secret"})
        assert (await a.popped("my-ret"))["err"] == {"code": 255, "message": "secret"}
    assert (request["tag"], request["shm"], relay.received[-2].tags) == ("secret,fail-fast", "text/secret", "fail-fast")
    assert not any(b"secret" in envelope.SerializeToString() for envelope in relay.received)


async def test_least_format_2_and_an_old_gateway_tell_both_senders(node):
    async with node(least_format=2) as new, node(most_format=1) as old:
        for a, b, words in ((new, old, "supports only format 1"), (old, new, "accepts only sealed format 2")):
            a.request(b.twin.id)
            error = (await a.popped("my-ret"))["err"]
            assert (error["code"], words in error["message"], b.database.pop_oldest(ECHO)) == (106, True, None)


async def test_a_silent_make_holds_up_nobody_else(node, relay, monkeypatch):
    async with node() as a, node() as b, direct_peer(node.args[0], relay.url) as silent:
        monkeypatch.setattr(negotiation, "ANSWER_S_MAX", 600)
        a.request(silent.twin.id, sign=True)
        await relay.until(lambda: relay.received)
        await round_trip(a, b)
        await relay.deliver(a.twin.id, relay_error(relay.received[0].uid, "gone", now_s(), None))
        assert "gives no prekey: gone" in (await a.popped("my-ret"))["err"]["message"]


async def test_requests_wait_for_the_prekey_of_an_offline_site(node, relay, monkeypatch):
    monkeypatch.setattr(negotiation, "ANSWER_S_MAX", 600)
    async with node(least_format=2) as a:
        async with node() as gone:
            pass
        await relay.until(lambda: gone.twin.id not in relay.connections)
        for tag in ("0", "1", "fail-fast"):
            a.request(gone.twin.id, tag=tag, ref=tag)
        await until(lambda: a.outbound.in_flight, equals=3)
        await relay.until(lambda: relay.received)
        await relay.deliver(a.twin.id, relay_error(relay.received[0].uid, "destination offline", now_s(), None))
        assert (await a.popped("my-ret"))["ref"] == "fail-fast"
        async with node(identity=gone.identity) as b:
            a.request(b.twin.id, tag="2")
            assert [(await b.popped(ECHO))["tag"] for _ in range(3)] == ["0", "1", "2"]


def test_a_request_waits_for_a_prekey_only_until_it_expires():
    offline = OfflineReceivers(retry=None, tasks=None)
    contact = Mock()
    offline.paused[contact.address] = []
    for age_s, is_held in ((0, True), (600, False)):
        message = Mock(kind="request", tags=None, timestamp=now_s() - age_s, expiration=600)
        assert offline.hold(Mock(message=message, payload_bytes=1), contact) is is_held


async def test_a_question_without_answer_ends_with_an_error(node, relay, monkeypatch):
    monkeypatch.setattr(negotiation, "ANSWER_S_MAX", 0.05)
    async with node(least_format=2) as a, direct_peer(node.args[0], relay.url) as silent:
        a.request(silent.twin.id)
        assert "gives no prekey: no answer" in (await a.popped("my-ret"))["err"]["message"]


@pytest.mark.ci_rows("rmb.1")
async def test_what_waited_for_a_lost_prekey_arrives_in_order(node, relay):
    async with node() as a:
        gone = await met_and_gone(a, node, relay)
        for number in range(40):
            a.request(gone.twin.id, tag=str(number))
        await a.until_idle()
        async with node(identity=gone.identity) as b:
            assert [(await b.popped(ECHO))["tag"] for _ in range(40)] == [str(number) for number in range(40)]
            await round_trip(a, b)
    assert 1 not in formats(relay)[1:]


async def test_when_both_have_lost_their_keys_the_sender_hears_of_it(node, relay):
    async with node() as first:
        gone = await met_and_gone(first, node, relay)
        first.request(gone.twin.id)
        await first.until_idle()
    async with node(identity=first.identity, database=first.database) as a, node(identity=gone.identity) as b:
        error = (await a.popped("my-ret"))["err"]
        assert (error["code"], "send it again" in error["message"]) == (106, True)
        await round_trip(a, b)


@pytest.mark.ci_rows("rmb.2-False")
@pytest.mark.parametrize("old_one_asks", [False, True])
async def test_who_goes_back_to_format_1_stays_reachable_and_can_return(node, relay, old_one_asks):
    async with node() as a:
        gone = await met_and_gone(a, node, relay)
        async with node(identity=gone.identity, most_format=1) as b:
            if old_one_asks:
                await round_trip(b, a)
            else:
                a.request(b.twin.id)
                assert (await a.popped("my-ret"))["err"]["code"] == 104
            await round_trip(a, b)
        await met_and_gone(a, node, relay, identity=gone.identity)
    assert formats(relay)[-1] == 2


@steady_clock()
async def test_a_relay_cannot_talk_two_gateways_back(node, relay, monkeypatch):
    """It takes the new fields out of everything, so that a gateway without pins refuses as an old one does."""
    monkeypatch.setattr(negotiation, "ANSWER_S_MAX", 0.3)
    async with asyncio.TaskGroup() as tasks, node() as a:
        gone = await met_and_gone(a, node, relay)

        def strip(original):
            envelope = Envelope.FromString(original.SerializeToString())
            envelope.epoch = envelope.prekey = b""
            return tasks.create_task(relay.deliver(envelope.destination.twin, envelope))

        relay.swallow = strip
        async with node(identity=gone.identity) as b:
            for _ in range(3):
                a.request(b.twin.id)
                assert (await a.popped("my-ret"))["err"]["code"] == 104
            relay.swallow = lambda envelope: False
    assert any(envelope.uid.startswith("rmb-prekey-") for envelope in relay.received)
    assert all(envelope.epoch for envelope in relay.received if envelope.source.twin == a.twin.id)


async def test_a_replay_is_delivered_once_whatever_is_changed(node, relay):
    async with node(least_format=2) as a, node() as b:
        await round_trip(a, b)
        request = relay.received[-2]
        for change in (Envelope(), Envelope(once=os.urandom(16)), Envelope(signature=request.signature[:-1] + b"x")):
            await relay.deliver(
                b.twin.id, Envelope.FromString(request.SerializeToString() + change.SerializeToString())
            )
        await b.until(lambda: (b.endpoint.counts["repeated"], b.endpoint.counts["CannotDecrypt"]) == (1, 2))
        assert b.database.pop_oldest(ECHO) is None


@pytest.mark.parametrize("size", [3000, 400_000])
async def test_one_body_for_several_receivers_with_a_proof_for_each(node, relay, size):
    data = os.urandom(size)
    async with node() as a, node() as b, node() as c:
        a.request(b.twin.id, c.twin.id, dat=base64.b64encode(data).decode(), sign=True)
        for receiver in (b, c):
            request = await receiver.popped(ECHO)
            assert (payload(request), request["proof"]["dst"]) == (data, str(receiver.twin.id))
    one, other = (envelope.cipher for envelope in relay.received if envelope.cipher)
    assert one == other


@pytest.mark.ci_rows("rmb.1")
async def test_format_2_does_not_overtake_what_workers_have(node, relay):
    identity = new_identity()
    async with open_workers(1, identity) as workers, node(identity=identity, workers=workers) as a, node() as b:
        a.request(b.twin.id, tag="first")
        await a.until(lambda: not workers.idle)
        a.endpoint._keyring.heard_format_1(b.endpoint.who.address, b.twin, b.endpoint._keyring.own.signed, now_s())
        a.request(b.twin.id, tag="second")
        await a.until(lambda: a.outbound.in_flight == 2)
        working = asyncio.create_task(workers.run())
        assert [(await b.popped(ECHO))["tag"] for _ in range(2)] == ["first", "second"]
        await end_tasks([working])
    assert formats(relay) == [1, 2]


async def test_who_ignores_our_question_cannot_make_many_answers_wait(node, relay, monkeypatch):
    monkeypatch.setattr(negotiation, "ANSWER_S_MAX", 600)
    monkeypatch.setattr(negotiation, "HELD_MAX", 3)
    monkeypatch.setattr(own_prekeys, "VALID_S", 0)
    relay.swallow = lambda envelope: envelope.uid.startswith("rmb-prekey-")
    async with node() as a, node() as stranger:
        for number in range(4):
            stranger.request(a.twin.id, ref=str(number))
            a.respond(await a.popped(ECHO))
        assert [(await stranger.popped("my-ret"))["ref"] for _ in range(4)] == list("0123")
        await relay.until(lambda: any(map(relay.swallow, relay.received)))
        [question] = filter(relay.swallow, relay.received)
        await relay.deliver(a.twin.id, relay_error(question.uid, "gone", now_s(), None))
        await a.until(lambda: question.uid not in a.endpoint._expected)
