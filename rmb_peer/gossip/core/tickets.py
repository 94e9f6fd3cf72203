"""Tickets, the shared secrets that admit gateways to restricted (closed) topics, and the keys derived from them (spec
gossip 21).
"""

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
"""Number of leading bytes of a ticket-protected topic's id that are sent unchanged in messages.

The rest of the id is replaced by a keyed hash, which proves that the sender holds the ticket (the topic's shared
secret).
"""

NONCE_BYTES = 24
SEAL_BYTES = NONCE_BYTES + 16
"""Bytes that encryption adds to the content: the nonce and the authentication tag."""

_CHECKSUM_BYTES = 4


@dataclass(frozen=True, slots=True)
class Ticket:
    """The shared secret that admits a gateway to a closed topic.

    Attributes:
        name: the topic name that applications use.
        secret: random bytes.
        peers: bootstrap peers.
    """

    name: str
    secret: bytes = field(repr=False)
    peers: tuple[PeerId, ...] = ()

    def to_text(self) -> str:
        """Encode the ticket as one base32 word with a prefix and a checksum.

        Raises:
            BadRequest: the topic name is invalid, or there are too many peers.
        """
        check_topic(self.name)
        count = len(self.peers)
        if count > PEERS_MAX:
            raise BadRequest(f"a ticket names at most {PEERS_MAX} twins")
        body = self.secret + struct.pack(f">B{count}I", count, *self.peers) + self.name.encode()
        return PREFIX + to_base32(body + _checksum(body))

    @classmethod
    def from_text(cls, text: str) -> "Ticket":
        """Find and parse the ticket in pasted text.

        Raises:
            BadRequest: the text does not contain exactly one valid ticket. The error includes none of the text.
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
            count = body[SECRET_BYTES]
            rest = body[SECRET_BYTES + 1 :]
            return cls(rest[4 * count :].decode(), body[:SECRET_BYTES], struct.unpack_from(f">{count}I", rest))
        except (ValueError, IndexError, struct.error):
            return None


class TopicKeys:
    """The id and keys of a closed topic, derived from its ticket.

    Attributes:
        topic: the topic id, which publishers sign. It is never sent in full.
    """

    def __init__(self, ticket: Ticket) -> None:
        """Derive from a ticket the topic id, the key for proving possession of the ticket, and the encryption key."""
        derived = blake3.blake3(ticket.secret + ticket.name.encode(), derive_key_context="rmb-topic-ticket-1")
        self.topic, self._proof_key, content_key = struct.unpack("32s32s32s", derived.digest(96))
        self._cipher = Aead(content_key)

    def alias(self, sender: PeerId, receiver: PeerId) -> TopicId:
        """Return the id that replaces this closed topic's real id in messages from `sender` to `receiver`.

        It is the first half of the topic id plus a keyed hash of both twin ids. The hash proves that the sender holds
        the ticket, and is valid only for this receiver.
        """
        proof = blake3.blake3(sender.to_bytes(8) + receiver.to_bytes(8), key=self._proof_key).digest(HINT_BYTES)
        return bytes(self.topic[:HINT_BYTES]) + proof

    def seal(self, content: bytes, nonce: bytes) -> bytes:
        """Encrypt content with the topic's shared key. The nonce must be random."""
        return bytes(self._cipher.encrypt(content, nonce=nonce))

    def open(self, sealed: bytes) -> bytes:
        """Decrypt content with the topic's shared key.

        Raises:
            InvalidPayloadData: the content was not encrypted with this ticket's key.
        """
        try:
            return self._cipher.decrypt(sealed)
        except (CryptoError, ValueError):
            raise InvalidPayloadData("not sealed with the ticket of the topic") from None


def to_base32(data: bytes) -> str:
    """Encode as lowercase base32 without padding, so that a double click selects the whole string."""
    return base64.b32encode(data).decode().rstrip("=").lower()


def from_base32(text: str) -> bytes:
    """Decode unpadded base32, ignoring case.

    Raises:
        ValueError: the text is not valid base32.
    """
    return base64.b32decode(text + "=" * (-len(text) % 8), casefold=True)


def _checksum(body: bytes) -> bytes:
    return blake3.blake3(body).digest(_CHECKSUM_BYTES)
