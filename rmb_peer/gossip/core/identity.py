"""Message ids, and the bytes that a publisher signs (spec gossip 3, 19).

The hop count (`round`) is not signed: it is the only field that changes in transit.
"""

import blake3

from rmb_peer.gossip.core.messages import Gossip, Scope, Stamp, TopicId

CONTENT_ID_BYTES = 32
SIGNING_LABEL = b"rmb-gossip-1\0"
"""Domain separation prefix that distinguishes gossip signatures from a twin's other signatures."""


def content_id(content: bytes) -> bytes:
    """Return the message id used by iroh-gossip: the BLAKE3 hash of the payload alone."""
    return blake3.blake3(content).digest()


def signed_bytes(topic: TopicId, message: Gossip) -> bytes:
    """Return the bytes that a publisher signs: `SIGNING_LABEL`, topic id, a byte for the audience (all members or
    neighbors only), message id and payload.

    Args:
        topic: the topic id, 32 bytes.
        message: a message whose id is a `Stamp` (publisher, incarnation and sequence number).
    """
    assert isinstance(message.id, Stamp)
    author, incarnation, number = message.id
    scope = Scope.NEIGHBORS if message.round is None else Scope.SWARM
    numbers = author.to_bytes(8) + incarnation.to_bytes(8) + number.to_bytes(8)
    return SIGNING_LABEL + topic + bytes([scope]) + numbers + message.content
