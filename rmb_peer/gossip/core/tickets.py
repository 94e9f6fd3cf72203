"""The ticket of a closed topic, and what its holders derive from it (spec gossip 21)."""

import base64
import struct
from dataclasses import dataclass, field

import blake3
from nacl.exceptions import CryptoError
from nacl.secret import Aead

from rmb_peer.gossip.core.messages import PeerId, TopicId
from rmb_peer.protocol.errors import BadRequest, InvalidPayloadData
from rmb_peer.protocol.names import check_topic
from rmb_peer.protocol.pasted import find_tokens

PREFIX = "rmbtopic1"
SECRET_BYTES = 32
PEERS_MAX = 32

HINT_BYTES = 16
"""The part of a topic's id that is sent. The proof of the sender takes the place of the rest."""

NONCE_BYTES = 24
SEAL_BYTES = NONCE_BYTES + 16
"""What sealing adds."""

_CHECKSUM_BYTES = 4


@dataclass(frozen=True, slots=True)
class Ticket:
    """What lets a gateway into a closed topic.

    Attributes:
        name: what programs call the topic.
        secret: random.
        peers: twins that take part.
    """

    name: str
    secret: bytes = field(repr=False)
    peers: tuple[PeerId, ...] = ()

    def to_text(self) -> str:
        """As one word.

        Raises:
            BadRequest: the name is none, or there are too many peers.
        """
        check_topic(self.name)
        count = len(self.peers)
        if count > PEERS_MAX:
            raise BadRequest(f"a ticket names at most {PEERS_MAX} twins")
        body = self.secret + struct.pack(f">B{count}I", count, *self.peers) + self.name.encode()
        return PREFIX + to_base32(body + _checksum(body))

    @classmethod
    def from_text(cls, text: str) -> "Ticket":
        """Read the one in a pasted text.

        Raises:
            BadRequest: it is none. The error shows nothing of the text.
        """
        found = set(find_tokens(text, PREFIX, cls._parse))
        if not found:
            raise BadRequest(f"a ticket begins with {PREFIX}: make one with `rmb-peer topic ticket`")
        if (ticket := found.pop()) is None or found:
            raise BadRequest("the ticket is cut off or mistyped, or there are several: copy one again")
        return ticket

    @classmethod
    def _parse(cls, text: str) -> "Ticket | None":
        try:
            data = from_base32(text)
            body = data[:-_CHECKSUM_BYTES]
            if body + _checksum(body) != data:
                return None
            count, rest = body[SECRET_BYTES], body[SECRET_BYTES + 1 :]
            return cls(rest[4 * count :].decode(), body[:SECRET_BYTES], struct.unpack_from(f">{count}I", rest))
        except (ValueError, IndexError, struct.error):
            return None


class TopicKeys:
    """What the members of a closed topic share.

    Attributes:
        topic: its id, which authors sign. It is never sent.
    """

    def __init__(self, ticket: Ticket) -> None:
        """Derive a key for each purpose."""
        derived = blake3.blake3(ticket.secret + ticket.name.encode(), derive_key_context="rmb-topic-ticket-1")
        self.topic, self._proof_key, content_key = struct.unpack("32s32s32s", derived.digest(96))
        self._cipher = Aead(content_key)

    def alias(self, sender: PeerId, receiver: PeerId) -> TopicId:
        """The topic's id on the way from one twin to another. It proves the ticket, and is of no use to others."""
        proof = blake3.blake3(sender.to_bytes(8) + receiver.to_bytes(8), key=self._proof_key).digest(HINT_BYTES)
        return bytes(self.topic[:HINT_BYTES]) + proof

    def seal(self, content: bytes, nonce: bytes) -> bytes:
        """Encrypt for all members; the nonce is random."""
        return bytes(self._cipher.encrypt(content, nonce=nonce))

    def open(self, sealed: bytes) -> bytes:
        """Decrypt.

        Raises:
            InvalidPayloadData: it was not sealed with this ticket.
        """
        try:
            return self._cipher.decrypt(sealed)
        except (CryptoError, ValueError):
            raise InvalidPayloadData("not sealed with the ticket of the topic") from None


def to_base32(data: bytes) -> str:
    """In small letters and without padding, so that a double click selects it."""
    return base64.b32encode(data).decode().rstrip("=").lower()


def from_base32(text: str) -> bytes:
    """The inverse, in any case.

    Raises:
        ValueError: it is no base32.
    """
    return base64.b32decode(text + "=" * (-len(text) % 8), casefold=True)


def _checksum(body: bytes) -> bytes:
    return blake3.blake3(body).digest(_CHECKSUM_BYTES)
