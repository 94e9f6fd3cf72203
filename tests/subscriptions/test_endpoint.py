"""An endpoint and its links subscribe to their sources. `recorder.py` explains the tables."""

from unittest.mock import MagicMock

from rmb_peer.direct.dispatcher import RequestDispatcher
from rmb_peer.direct.links import Links
from rmb_peer.direct.twin_links import TwinLinks
from rmb_peer.endpoint import directory_watch
from rmb_peer.endpoint.dedup import Deduplicator
from rmb_peer.endpoint.directory_hold import DirectoryHold
from rmb_peer.endpoint.directory_watch import DirectoryWatch
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.endpoint.gate import Gate
from rmb_peer.endpoint.guests import Guests
from rmb_peer.endpoint.receiver import Receiver
from rmb_peer.endpoint.relay_follower import RelayFollower
from rmb_peer.endpoint.sealing.prekey_store import PrekeyStore
from rmb_peer.endpoint.sender import Sender as EnvelopeSender
from rmb_peer.transport import relay_check
from rmb_peer.transport.keepalive import KeepaliveDriver
from rmb_peer.transport.rmb1 import Rmb1
from rmb_peer.transport.rmb2 import Rmb2
from tests.subscriptions.recorder import COLLABORATORS, each_listener, missing_subscriptions

SOURCES = {
    directory_watch._Link: ["socket.pong_listeners"],
    DirectoryHold: ["pool.link_listeners", "view.listeners"],
    DirectoryWatch: ["view.listeners", "pool.link_listeners"],
    Endpoint: [
        "registry.exclusions.listeners",
        "registry.exclusions.listeners",
        "registry.network().guests.listeners",
        "registry.network().void_listeners",
    ],
    Endpoint.__init__: ["keyring.is_unwanted", "self.on_request", "self.on_request"],
    Endpoint.on_answer: ["self.gate.matches_response", "self._answers"],
    Endpoint.on_denied: ["self._replies.denial_listeners"],
    Endpoint.on_request: ["self._requests"],
    Endpoint.on_unverified: ["self._keep_unverified"],
    EnvelopeSender._outgoing: ["OutgoingEnvelope().postponed"],
    Gate: ["exclusions.listeners", "guests.watch"],
    Gate.watch: ["self.exclusions.listeners", "self.guests.watch", "self._rule_listeners"],
    Guests.watch: ["self._view.guests.listeners"],
    KeepaliveDriver: ["socket.pong_listeners"],
    Links.on_request: ["self._answering.on_request"],
    PrekeyStore: ["keyring.pins.listeners", "registry.listeners", "rollbacks.listeners"],
    Receiver._open_large: ["arrival.done"],
    Receiver._screened: ["examine().done"],
    relay_check._ping: ["socket.pong_listeners"],
    RelayFollower.run: ["self._view.listeners", "self._view.gap_listeners", "self._registry.listeners"],
    RequestDispatcher.on_request: ["self._handlers"],
    Rmb1: ["socket.pong_listeners", "socket.ping_listeners"],
    Rmb2: ["socket.ping_listeners"],
    TwinLinks: ["registry.exclusions.listeners", "endpoint.on_request", "registry.on_contradiction"],
}

REPLACED = {
    Endpoint.__init__: [COLLABORATORS],
    Endpoint.on_answer: [COLLABORATORS],
    EnvelopeSender._outgoing: [COLLABORATORS],
    Receiver._open_large: [COLLABORATORS],
    Receiver._screened: [COLLABORATORS],
    Rmb2: ["replace", "KeepaliveDriver", "frame_bytes_max", "Link"],
}

GIVEN = {
    Endpoint.__init__: {"who.most_format": 2},
    Receiver._open_large: {"arrival.epoch": None},
    Receiver._screened: {"self._gate": None, "self._message_bytes_max": 1},
}


@each_listener(SOURCES)
async def test_a_listener_subscribes_to_its_sources(listener):
    assert not await missing_subscriptions(listener, SOURCES, REPLACED, GIVEN)


async def test_a_duplicate_is_acknowledged_with_its_original():
    original, duplicate = (MagicMock(marks=["same"], ttl_s=60) for _ in range(2))
    deduplicator = Deduplicator()
    assert [deduplicator.recognise(arrival) for arrival in (original, duplicate)] == [False, True]
    duplicate.settle.assert_not_called()
    original.done()
    duplicate.settle.assert_called_once_with()


def test_a_receiver_learns_when_an_arrival_is_settled():
    arrival = MagicMock(size_bytes=1)
    receiver = MagicMock(_verified=[arrival], _unacked=0, _unacked_bytes=0)
    Receiver._dispatch_batch(receiver)
    assert arrival.counted is receiver._settled
