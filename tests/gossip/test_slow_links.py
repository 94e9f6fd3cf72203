"""Flow control and compression between two gateways."""

import asyncio
import random
import time
from collections import Counter, deque
from types import SimpleNamespace

import pytest

from rmb_peer.gossip import bundles, large_data, pieces
from rmb_peer.gossip.bundles import Bundles
from rmb_peer.gossip.closed_topics import ClosedTopics
from rmb_peer.gossip.core import codec
from rmb_peer.gossip.core.config import Profile
from rmb_peer.gossip.core.messages import Digest, Disconnect, Gossip, Message, Ping, Shuffle, Stamp
from rmb_peer.gossip.core.node import GossipNode
from rmb_peer.gossip.core.publication import Reference, topic_id
from rmb_peer.gossip.core.tickets import Ticket
from rmb_peer.gossip.gateway_transport import GatewayCarrier
from rmb_peer.gossip.large_data import LargeData
from rmb_peer.gossip.send_window import WINDOW_BYTES_MIN, SendWindow
from rmb_peer.protocol.compression import BadCompression, compress
from rmb_peer.protocol.errors import OtherError
from rmb_peer.protocol.pb.gossip_pb2 import Bundle
from tests.support.gossip_swarm import Swarm

NEWS = topic_id("news")
TEXT = b"the coffee is ready " * 500
PING = Message(NEWS, Ping(1))


class End:
    """One gateway's transport, whose bundles stay in `wire` until the test moves them."""

    def __init__(self, me, *, closed=None, **settings):
        self.me, self.wire, self.came, self.counts = me, deque(), [], Counter()
        route = SimpleNamespace(send=lambda _, bundle, ended: (self.wire.append(bundle), ended()), forget=lambda _: 0)
        self.dates = []
        self.bundles = Bundles(route, lambda *date: self.dates.append(date), self.counts, **settings)
        rules = closed or ClosedTopics()
        self.carrier = GatewayCarrier(me, self.bundles, lambda: rules, lambda _, m: self.came.append(m), self.counts)

    async def send(self, *messages):
        for message in messages:
            self.carrier.send(3 - self.me, message)
        await asyncio.sleep(0)

    async def deliver(self, other):
        size_bytes = sum(map(len, self.wire))
        while self.wire:
            other.carrier.arrived(self.me, self.wire.popleft())
        await asyncio.sleep(0)
        return size_bytes


@pytest.fixture(autouse=True)
def _without_pauses(monkeypatch):
    def pacer(_, work):
        return SimpleNamespace(soon=lambda: asyncio.get_running_loop().call_soon(work))

    monkeypatch.setattr(bundles, "Pacer", pacer)


async def introduced(a=None, b=None):
    a, b = a or End(1), b or End(2)
    await b.send(PING)
    await b.deliver(a)
    return a, b


def payloads(count, topic=NEWS, content=None):
    rng = random.Random(1)
    return [Message(topic, Gossip(Stamp(1, 1, n + 1), content or rng.randbytes(10_000), 0)) for n in range(count)]


@pytest.mark.parametrize(("sender", "receiver"), [(True, True), (True, False), (False, True)])
async def test_compression_needs_both_ends(sender, receiver):
    a, b = await introduced(End(1, compression=sender), End(2, compression=receiver))
    await a.send(*(sent := payloads(2, content=TEXT)))
    assert (await a.deliver(b) < len(TEXT)) == (sender and receiver)
    assert b.came == sent


async def test_a_topic_with_a_ticket_is_not_compressed():
    closed = ClosedTopics([Ticket("news", bytes(32))])
    a, b = await introduced(End(1, closed=closed), End(2, closed=closed))
    await a.send(*payloads(1, closed.id_of("news"), TEXT))
    assert await a.deliver(b) > len(TEXT)


async def test_an_earlier_release_gets_plain_messages_and_need_not_acknowledge():
    """Also if the peer was downgraded."""
    a, _ = await introduced()
    a.carrier.arrived(2, Bundle(messages=[codec.encode(PING)]).SerializeToString())
    await a.send(*(sent := payloads(50, content=TEXT)))
    assert [frame for each in a.wire for frame in Bundle.FromString(each).messages] == list(map(codec.encode, sent))


async def test_decompressed_sizes_are_limited_per_message_and_per_bundle():
    a, good = End(1), compress(codec.encode(payloads(1, content=TEXT)[0]))
    a.carrier.arrived(2, Bundle(messages=[compress(bytes(10**6)), good[:-1], good]).SerializeToString())
    assert (len(a.came), a.counts["unreadable"]) == (1, 2)
    a.carrier.arrived(2, Bundle(messages=[good] * 100).SerializeToString())
    assert len(a.came) == 1 + 2 * bundles.BUNDLE_BYTES_MAX // len(TEXT)


async def test_payloads_wait_for_the_link_and_are_sent_once():
    """A ping overtakes them; a digest does not."""
    a, b = await introduced()
    sent = [*payloads(30), Message(NEWS, Digest(()))]
    await a.send(*sent)
    await a.send(*[Message(NEWS, each.body._replace(repair=True)) for each in sent[10:30]], PING)
    assert await a.deliver(b) < 2 * WINDOW_BYTES_MIN
    assert b.came.pop() == PING
    while b.wire:
        await b.deliver(a)
        await a.deliver(b)
    assert b.came == sent


async def test_topics_take_turns_on_a_busy_link():
    a, b = await introduced()
    await a.send(*(burst := payloads(50)))
    await a.send(*(alarms := payloads(2, topic_id("alarms"))))
    await a.deliver(b)
    while b.wire:
        await b.deliver(a)
        await a.deliver(b)
    assert [each for each in b.came[:12] if each.topic != NEWS] == alarms
    assert [each for each in b.came if each.topic == NEWS] == burst


async def test_payloads_for_a_former_neighbor_are_dropped_and_counted():
    a, b = await introduced()
    await a.send(*payloads(30))
    await a.send(goodbye := Message(NEWS, Disconnect(True)))
    await a.deliver(b)
    assert b.came.pop() == goodbye
    assert len(b.came) + a.counts["dropped"] == 30


@pytest.mark.parametrize(("bytes_per_s", "rtt_s"), [(8e3, 0.3), (125e3, 0.04), (600e3, 0.6), (2.5e6, 0.22)])
def test_the_window_fills_a_link_and_keeps_its_queue_short(bytes_per_s, rtt_s):
    window, acks, free_s, sent_bytes, now_s = SendWindow(), deque(), 0.0, 0, 0.0
    while now_s < 30:
        while not window.is_full:
            free_s = max(free_s, now_s) + 16_000 / bytes_per_s
            sent_bytes += 16_000
            if number := window.send(16_000, now_s):
                acks.append((free_s + rtt_s, number))
        assert free_s - now_s < 4 * rtt_s + 0.5 + 2 * WINDOW_BYTES_MIN / bytes_per_s
        now_s, number = acks.popleft()
        window.acknowledge(number, now_s)
    assert sent_bytes > 0.85 * 30 * bytes_per_s


def test_a_lost_acknowledgement_is_requested_again():
    window = SendWindow()
    window.send(WINDOW_BYTES_MIN, 0)
    window.acknowledge(99, 0.1)
    assert window.is_full
    assert not window.probe(0.1)
    window.acknowledge(window.probe(5), 5.1)
    assert not window.is_full


def test_light_traffic_needs_no_acknowledgements():
    window = SendWindow()
    assert not any(window.send(500, 10.0 * n) for n in range(1000))


@pytest.mark.parametrize("data", [TEXT * 100, random.Random(1).randbytes(10**6)], ids=["text", "random"])
async def test_large_data_crosses_a_slow_link_in_short_pieces(data):
    a, _ = await introduced()
    large = LargeData(SimpleNamespace(on_request=lambda *_: None), None, bundles=a.bundles)
    reference, took_s = large.keep(data), []

    async def ask(_, request):
        assert not large.was_served(reference.blake3)
        piece = await large.serve(request, 2)
        took_s.append(0.3 + len(piece) / 20_000)
        return piece

    assert await pieces.Pieces(ask, lambda: sum(took_s)).download(1, reference) == data
    assert max(took_s[1:]) < 1.1 * pieces.PIECE_S
    assert (sum(took_s) < 10) == data.startswith(TEXT)
    assert large.was_served(reference.blake3)


async def test_a_download_resumes_with_small_pieces_for_as_long_as_it_advances(monkeypatch):
    data, clock, asked = random.Random(1).randbytes(200_000), SimpleNamespace(now_s=0), []

    async def ask(_peer, _command, request, timeout_s):
        _, offset, size_bytes = pieces.REQUEST.unpack(request)
        asked.append(size_bytes)
        if len(asked) % 2:
            clock.now_s += timeout_s
            raise OtherError("the link is down")
        return data[offset : offset + size_bytes]

    async def sleep(_):
        clock.now_s += 200

    monkeypatch.setattr(large_data, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    monkeypatch.setattr(large_data, "asyncio", SimpleNamespace(sleep=sleep, Event=asyncio.Event))
    endpoint, peers = SimpleNamespace(on_request=lambda *_: None), SimpleNamespace(serves_pieces=bool)
    large = LargeData(endpoint, SimpleNamespace(ask=ask), bundles=peers)
    large._pieces._clock = lambda: clock.now_s
    assert await large.get(LargeData(endpoint, None).keep(data), [1], large_data.FETCH_TIMEOUT_S) == data
    assert (sum(asked[1::2]), max(asked[1::2])) == (len(data), pieces.BYTES_MIN)
    assert not large._pieces.partial.payloads


async def test_a_piece_cannot_expand_beyond_its_size():
    async def ask(*_):
        return compress(bytes(10**6))

    with pytest.raises(BadCompression):
        await pieces.Pieces(ask).download(1, Reference(bytes(32), 20_000))


async def test_a_link_is_metered_if_either_end_says_so():
    a, b = await introduced(End(1), End(2, metered=True))
    await a.send(Message(NEWS, Shuffle(1, (), 6)))
    assert (a.bundles.is_metered(2), b.bundles.is_metered(1), a.bundles.is_metered(3)) == (True, True, False)
    assert not a.wire


def test_an_idle_metered_link_carries_little_and_stays_up():
    swarm = Swarm(2, Profile.gateways())
    for n in swarm.nodes:
        swarm.nodes[n] = GossipNode(n, swarm.profile, random.Random(n), is_metered=lambda _: True)
        swarm.join(n, range(n))
    swarm.broadcast(0, b"first")
    swarm.pass_s(30)
    swarm.log.clear()
    swarm.pass_s(1500)
    kinds = Counter(type(message.body) for _, _, message in swarm.log)
    assert 4 <= kinds[Digest] <= 10
    assert kinds[Ping] <= 10
    swarm.broadcast(0, b"second")
    swarm.trips(1)
    assert swarm.receivers(b"second") == [1]


async def test_a_solicited_bundle_is_dated_without_an_envelope():
    here, there = End(1), End(2)
    began_s = int(time.time())
    here.bundles.solicit(2)
    await here.deliver(there)
    await there.deliver(here)
    ((peer, sent_s),) = here.dates
    assert peer == 2
    assert began_s <= sent_s <= time.time()
