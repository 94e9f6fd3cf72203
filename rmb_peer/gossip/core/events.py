"""Inputs, timers and outputs of the gossip state machine (spec gossip 5.1, 5.2, 5.3), as immutable values.

The state machine does no I/O: its caller executes the outputs in order. The caller never inspects or cancels a timer,
since a stale timer has no effect.
"""

from typing import NamedTuple, TypeAlias

from rmb_peer.gossip.core.messages import Message, MessageId, PeerId, Reason, Scope, Stamp, TopicId

# --- in ---------------------------------------------------------------------------------------------------------------


class JoinTopic(NamedTuple):
    """Command to join a topic, or to try more bootstrap peers for it.

    Attributes:
        bootstrap: peers to contact; may be empty for the first node of a topic.
        ordered: deliver each publisher's messages in order, with no gaps within the retention time.
        history: number of recent messages to request from the first neighbor.
        resume: the last message that the application received from each publisher. Everything else that neighbors cache
            is fetched, including from other publishers. None: only new messages and `history`.
    """

    bootstrap: tuple[PeerId, ...] = ()
    ordered: bool = False
    history: int = 0
    resume: tuple[Stamp, ...] | None = None


class Broadcast(NamedTuple):
    """Command to send a payload to all members of the topic, or to the direct neighbors only."""

    payload: bytes
    scope: Scope = Scope.SWARM


class SurveyPeers(NamedTuple):
    """Command to keep checking whether these peers are in the topic but outside our overlay (spec gossip 6.15)."""

    peers: tuple[PeerId, ...]


class QuitTopic(NamedTuple):
    """Command to leave a topic."""


class Command(NamedTuple):
    """Input event: the application's command to join, broadcast to or leave a topic."""

    topic: TopicId
    command: JoinTopic | Broadcast | SurveyPeers | QuitTopic


class Received(NamedTuple):
    """Input event: a gossip message arrived from the peer `sender`, whose identity the caller has already verified."""

    sender: PeerId
    message: Message


class TimerFired(NamedTuple):
    """Input event: a timer requested with `SetTimer` has expired."""

    timer: "Timer"


class PeerDisconnected(NamedTuple):
    """Input event: the transport lost its connection to a peer, or could not reach it."""

    peer: PeerId


class UpdatePeerData(NamedTuple):
    """Input event: this node's own network addresses have changed. `data` holds the new ones to advertise to peers."""

    data: bytes


Event: TypeAlias = Command | Received | TimerFired | PeerDisconnected | UpdatePeerData

# --- timers -----------------------------------------------------------------------------------------------------------


class ShuffleDue(NamedTuple):
    """Timer for the periodic exchange of known peers with another node, the HyParView shuffle (every 60 s)."""

    topic: TopicId


class NeighborTimeout(NamedTuple):
    """Timer that expires when a peer has not responded to our request to become its neighbor.

    `attempt` numbers the request, to distinguish it from later requests to the same peer.
    """

    topic: TopicId
    peer: PeerId
    attempt: int = 0


class GraftDue(NamedTuple):
    """Timer for requesting a message that a neighbor has reported having, but that has not arrived."""

    topic: TopicId
    id: MessageId


class AnnounceDue(NamedTuple):
    """Timer for telling neighbors the ids of new messages (`IHave`), so that they can request any they lack.

    We wait longer before telling a neighbor that is expected to tell us first. `late` is true for the timer with that
    longer delay.
    """

    topic: TopicId
    late: bool = False


class PruneDue(NamedTuple):
    """Timer that ends a period of noting which neighbors send us duplicate messages.

    Those neighbors are then told to send only message ids instead of full payloads.
    """

    topic: TopicId


class EvictDue(NamedTuple):
    """Timer for removing expired entries from a topic's payload cache and from its table of seen message ids."""

    topic: TopicId


class MaintainDue(NamedTuple):
    """Timer for a topic's periodic maintenance: retry joining, ping silent neighbors, find new neighbors, and contact
    peers that disappeared.
    """

    topic: TopicId


class RepairDue(NamedTuple):
    """Timer for recovering lost messages: send a neighbor a summary of the messages we have, and fetch missing ones."""

    topic: TopicId


Timer: TypeAlias = ShuffleDue | NeighborTimeout | GraftDue | AnnounceDue | PruneDue | EvictDue | MaintainDue | RepairDue

# --- out --------------------------------------------------------------------------------------------------------------


class NeighborUp(NamedTuple):
    """Topic event: a peer has become a neighbor, that is, one with which we exchange messages directly."""

    peer: PeerId


class NeighborDown(NamedTuple):
    """Topic event: a peer is no longer a neighbor, so we no longer exchange this topic's messages with it directly."""

    peer: PeerId
    reason: Reason = Reason.UNSPECIFIED


class Delivered(NamedTuple):
    """Topic event: a message is delivered to the application. It occurs once per message.

    Attributes:
        payload: the content.
        via: the previous hop, which need not be the publisher.
        round: hops before `via` sent it, 0 if `via` is the publisher; None for a message to direct neighbors only.
        id: the message id; an id of type `Stamp` includes the publisher.
        replayed: whether we requested the message, because we had missed it or it was sent before we joined.
    """

    payload: bytes
    via: PeerId
    round: int | None
    id: MessageId
    replayed: bool = False


class Missed(NamedTuple):
    """Topic event: a publisher's messages with sequence numbers `first` to `last` never arrived and cannot be fetched,
    because no neighbor still caches them.
    """

    author: PeerId
    incarnation: int
    first: int
    last: int


TopicEvent: TypeAlias = NeighborUp | NeighborDown | Delivered | Missed


class Send(NamedTuple):
    """Output of the gossip state machine: asks its caller to send a message to a peer."""

    to: PeerId
    message: Message


class SetTimer(NamedTuple):
    """Output of the gossip state machine: asks its caller to feed back the event `TimerFired(timer)` once, after
    `after_s` seconds.
    """

    after_s: float
    timer: Timer


class Emit(NamedTuple):
    """Output of the gossip state machine: asks its caller to pass a topic event, such as a received message, to the
    application.
    """

    topic: TopicId
    event: TopicEvent


class DisconnectPeer(NamedTuple):
    """Output of the gossip state machine: asks its caller to close the connection to a peer after sending the queued
    messages.

    Connectionless transports ignore it.
    """

    peer: PeerId


class PeerDataLearned(NamedTuple):
    """Output of the gossip state machine: asks its caller to store `data`, which says how to reach `peer`."""

    peer: PeerId
    data: bytes


Output: TypeAlias = Send | SetTimer | Emit | DisconnectPeer | PeerDataLearned
