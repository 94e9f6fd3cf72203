"""The messages of the gossip protocol (spec gossip 3, 4), as immutable values.

Ten are those of iroh-gossip. Seven are extensions that iroh-gossip nodes are never sent (`Profile.iroh_wire`): `Ping`,
`Pong`, `NotHeld`, `Digest`, `Fetch`, `HistoryRequest` and `Summary`. All are named tuples, because a simulation creates
millions of them. `codec` encodes them.
"""

from enum import IntEnum
from typing import NamedTuple, TypeAlias

PeerId: TypeAlias = int
"""The numeric twin id (spec gossip 1)."""

TopicId: TypeAlias = bytes
"""A topic's identifier: 32 opaque bytes."""

TOPIC_BYTES = 32
ROUND_MAX = 65535
"""Largest value of a gossip message's hop count, and of its remaining hops (ttl).

Both are unsigned 16-bit numbers (spec gossip 3).
"""


class Stamp(NamedTuple):
    """The id of a message among gateways: publisher, incarnation and sequence number (spec gossip 18: W6).

    Attributes:
        author: the publisher.
        incarnation: increases with every start of the publisher's gateway, so that numbering can restart.
        number: counts the publisher's messages in this topic, from 1, without gaps; separately for messages to all
            members and to neighbors only.
    """

    author: PeerId
    incarnation: int
    number: int


MessageId: TypeAlias = Stamp | bytes
"""The id of a topic message: a `Stamp` (publisher, its run, and sequence number) or, in the iroh-gossip protocol, the
payload's hash.
"""


class Priority(IntEnum):
    """Priority of a request to become a peer's neighbor.

    A high-priority request is never rejected (spec gossip 6.7).
    """

    HIGH = 0
    LOW = 1


class Scope(IntEnum):
    """The recipients of a broadcast: all members of the topic (the swarm), or the sender's neighbors only (spec gossip
    10).
    """

    SWARM = 0
    NEIGHBORS = 1


class PeerInfo(NamedTuple):
    """A peer's id and, if known, opaque bytes that tell how to reach that peer (spec gossip 3)."""

    id: PeerId
    data: bytes | None = None


# --- membership -------------------------------------------------------------------------------------------------------


class Join(NamedTuple):
    """Request to join a topic, sent to a known member of it (part of the membership protocol HyParView)."""

    data: bytes | None = None


class ForwardJoin(NamedTuple):
    """Membership message (HyParView) that announces a joining peer, and is passed on to random neighbors for up to
    `ttl` hops.
    """

    peer: PeerInfo
    ttl: int


class Shuffle(NamedTuple):
    """Membership message (HyParView) with a sample of the peers that a node knows.

    It is forwarded to random neighbors, so that other nodes learn of peers with which to replace lost neighbors.
    """

    origin: PeerId
    nodes: tuple[PeerInfo, ...]
    ttl: int


class ShuffleReply(NamedTuple):
    """A list of peers sent in response to another node's sample of its known peers (`Shuffle`).

    Also sent before a Disconnect, to give the receiver other peers to try.
    """

    nodes: tuple[PeerInfo, ...]


class Neighbor(NamedTuple):
    """HyParView request to become neighbors, or the response that accepts one.

    Attributes:
        priority: whether the request may evict a neighbor of the receiver.
        data: the sender's address data.
        answer: whether this is a response; None in the iroh-gossip protocol, where the receiver infers it (spec gossip
            18: W1).
    """

    priority: Priority
    data: bytes | None = None
    answer: bool | None = None


class Reason(IntEnum):
    """The reason why a peer ended or rejected a neighbor relationship in a topic.

    It is not transmitted to nodes that use iroh-gossip, the iroh library's pub/sub protocol.
    """

    UNSPECIFIED = 0
    EVICTED = 1
    FULL = 2
    LEAVING = 3
    NOT_NEIGHBORS = 4
    UNREACHABLE = 5
    NOT_SUBSCRIBED = 6
    BUSY = 7


class Disconnect(NamedTuple):
    """Membership message (HyParView) that ends a neighbor relationship, or rejects a request to become neighbors.

    If `alive` is true, the receiver remembers the sender as a possible future neighbor; otherwise the sender has left
    the topic.
    """

    alive: bool
    reason: Reason = Reason.UNSPECIFIED


# --- broadcast --------------------------------------------------------------------------------------------------------


class Gossip(NamedTuple):
    """The gossip message that carries a published payload; all other message types only control the protocol.

    Attributes:
        id: the message id.
        content: the payload.
        round: hops travelled so far, 0 from the publisher; None for a neighbors-only message.
        signature: the publisher's, over `identity.signed_bytes`; empty if topics are not signed.
        repair: whether it was sent because the receiver asked for a missed message. It then does not change which
            neighbors get payloads pushed, and is not pushed on.
    """

    id: MessageId
    content: bytes
    round: int | None
    signature: bytes = b""
    repair: bool = False


class Prune(NamedTuple):
    """PlumTree request that the receiver send only the ids of new messages from now on, instead of their payloads."""


class Graft(NamedTuple):
    """Request that the receiving neighbor send us full payloads from now on, not only message ids (PlumTree's graft).

    If `id` is given, the neighbor also sends the payload of that message.
    """

    id: MessageId | None
    round: int


class Announcement(NamedTuple):
    """Notice that the sender has a message: its id, and the hop count of the sender's copy. One entry of an `IHave`."""

    id: MessageId
    round: int


class IHave(NamedTuple):
    """Message that lists the ids of messages that the sender has, so that the receiver can request any it lacks
    (PlumTree's lazy push).
    """

    entries: tuple[Announcement, ...]


# --- extensions that iroh-gossip lacks ---------------------------------------------------------------------------


class Ping(NamedTuple):
    """Message that checks whether a neighbor in a topic is alive.

    The receiver returns a `Pong` with the same nonce if it also counts the sender as its neighbor (spec gossip 18: W3).
    """

    nonce: int


class Pong(NamedTuple):
    """The response to a `Ping`."""

    nonce: int


class NotHeld(NamedTuple):
    """The response to a request (`Graft`) for a payload that is no longer cached (spec gossip 18: W13)."""

    id: MessageId


class Held(NamedTuple):
    """One entry of a `Digest`: which messages a node has from one run (incarnation) of a publisher.

    The node has received the sequence numbers up to `upto`, and still caches those from `first` on.
    """

    author: PeerId
    incarnation: int
    first: int
    upto: int


class Digest(NamedTuple):
    """Anti-entropy summary of the messages that the sender has, so that the receiver can fetch those it lacks.

    `answer` marks a reply to another digest, which gets no further reply (spec gossip 18: W12).
    """

    entries: tuple[Held, ...]
    answer: bool = False


class Wanted(NamedTuple):
    """A range of sequence numbers, `first` to `last` inclusive, of one incarnation (run) of a publisher."""

    author: PeerId
    incarnation: int
    first: int
    last: int


class Fetch(NamedTuple):
    """Request that a neighbor resend ranges of messages that we missed.

    Unlike a `Graft`, it does not also ask the neighbor to send future payloads in full.
    """

    ranges: tuple[Wanted, ...]


class HistoryRequest(NamedTuple):
    """A joining node's request for the `latest` most recent messages of a topic."""

    latest: int


class Summary(NamedTuple):
    """Part of the response to a request for a topic's earlier messages (`HistoryRequest`).

    It gives, for each publisher, the sequence number at which the messages in that response start.
    """

    entries: tuple[Held, ...]


MembershipBody: TypeAlias = Join | ForwardJoin | Shuffle | ShuffleReply | Neighbor | Disconnect | Ping | Pong
BroadcastBody: TypeAlias = Gossip | Prune | Graft | IHave | NotHeld | Digest | Fetch | HistoryRequest | Summary
Body: TypeAlias = MembershipBody | BroadcastBody


class Message(NamedTuple):
    """A gossip message as exchanged by two peers: a topic id and a body."""

    topic: TopicId
    body: Body
