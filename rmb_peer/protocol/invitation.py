"""An invitation to a relay as one text, to be pasted or scanned. Pure.

    rmbjoin<base58 of: fields, checksum>

A field is its number (one byte), the length of its value (two bytes, big-endian) and the value; unknown ones are
skipped, so that later releases can add some. The checksum is the beginning of the SHA-256 of the fields: it finds a
letter that was lost, not a forgery. Who invites is trusted because of the way on which the text came.
"""

import hashlib
from dataclasses import dataclass, field

from rmb_peer.protocol.base58 import decode, encode
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.protocol.pasted import find_tokens

PREFIX = "rmbjoin"

CHARS_MAX = 4096
"""Longest text. One with a registry and a long ticket has under 1000."""

RELAY_KEY_BYTES = 32
"""Of an ed25519 public key (RFC 8032)."""

_CHECKSUM_BYTES = 4
_RELAY, _RELAY_KEY, _REGISTRY, _TICKET = range(1, 5)
_HEAD_BYTES = 3


@dataclass(frozen=True, slots=True)
class Invitation:
    """What a gateway needs to know before its first connection.

    Attributes:
        relay: its WebSocket URL.
        relay_key: the key that the relay shows at `/.well-known/rmb`.
        registry: who is twin N, when another host than the relay says so: URLs for `--registry` or `--substrate`.
        ticket: what the relay lets its guest in by; `None` when everybody may come.
    """

    relay: str
    relay_key: bytes
    registry: tuple[str, ...] = ()
    ticket: str | None = field(default=None, repr=False)

    def text(self) -> str:
        """The invitation as it is handed on."""
        fields = [(_RELAY, self.relay.encode()), (_RELAY_KEY, self.relay_key)]
        fields += [(_REGISTRY, url.encode()) for url in self.registry]
        if self.ticket is not None:
            fields.append((_TICKET, self.ticket.encode()))
        body = b"".join(bytes([number]) + len(value).to_bytes(2) + value for number, value in fields)
        return PREFIX + encode(body + _checksum(body))


def read_invitation(text: str) -> Invitation:
    """Read the invitation in a pasted text; see `pasted` for what may surround and interrupt it.

    Raises:
        BadRequest: it is none, or not whole. The text of the error shows no part of it, since it may hold a ticket.
    """
    tokens = find_tokens(text, PREFIX, _checked_body)
    if not tokens:
        raise BadRequest(f"this is no invitation: one begins with {PREFIX}, and `rmb-relay invite` makes it")
    bodies = set(filter(None, tokens))
    if not bodies:
        raise BadRequest("the invitation is damaged or not whole: copy it again, from its first letter to its last")
    if len(bodies) > 1:
        raise BadRequest("the text contains several different invitations: paste only one")
    [body] = bodies
    try:
        found = _fields(body)
        [relay], [key] = found[_RELAY], found[_RELAY_KEY]
        invitation = Invitation(
            relay.decode(),
            key,
            tuple(url.decode() for url in found.get(_REGISTRY, ())),
            found[_TICKET][0].decode() if _TICKET in found else None,
        )
        relay_of_url(invitation.relay)
    except (KeyError, ValueError, BadRequest):
        invitation = None
    if invitation is None or len(invitation.relay_key) != RELAY_KEY_BYTES:
        raise BadRequest("the invitation names no relay that this program could use: ask for another")
    return invitation


def _checked_body(text: str) -> bytes | None:
    raw = decode(text.encode(), CHARS_MAX)
    body, checksum = raw[:-_CHECKSUM_BYTES], raw[-_CHECKSUM_BYTES:]
    return body if body and checksum == _checksum(body) else None


def _fields(body: bytes) -> dict[int, list[bytes]]:
    """The values by number.

    Raises:
        ValueError: the last one is cut off.
    """
    found: dict[int, list[bytes]] = {}
    while body:
        size = int.from_bytes(body[1:_HEAD_BYTES])
        value, rest = body[_HEAD_BYTES : _HEAD_BYTES + size], body[_HEAD_BYTES + size :]
        if len(body) < _HEAD_BYTES or len(value) < size:
            raise ValueError("cut off")
        found.setdefault(body[0], []).append(value)
        body = rest
    return found


def _checksum(body: bytes) -> bytes:
    return hashlib.sha256(body).digest()[:_CHECKSUM_BYTES]
