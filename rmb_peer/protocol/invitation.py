"""Encoding of a relay invitation as a single string that can be pasted or scanned. No I/O.

    rmbjoin<base58 of: fields, checksum>

Each field is a number (one byte), a length (two bytes, big-endian) and a value. Unknown fields are skipped, so later
releases can add more. The checksum is a prefix of the SHA-256 of the fields. It detects copying errors, not forgery:
an invitation is only as trustworthy as the channel that delivered it.
"""

import hashlib
import struct
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from rmb_peer.protocol.base58 import decode, encode
from rmb_peer.protocol.directory.entry import NETWORK_KEY_BYTES
from rmb_peer.protocol.directory.keys import NetworkKeys
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.name_patterns import check_pattern
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.protocol.pasted import find_tokens
from rmb_peer.protocol.tls_pins import is_pin

PREFIX = "rmbjoin"

CHARS_MAX = 4096
"""Maximum length of an invitation. One with a registry and a long ticket has under 1000 characters."""

RELAY_KEY_BYTES = 32
"""Size of a relay's ed25519 public key (RFC 8032)."""

OTHERS_MAX = 3
"""Maximum number of further relays in an invitation. A reader ignores the rest."""

MAIL_BYTES_MAX = 1024 * 1024
"""The size of a saved mail or other input that is searched for an invitation."""

_CHECKSUM_BYTES = 4
_RELAY, _RELAY_KEY, _REGISTRY, _TICKET, _NAME, _TLS_PIN, _REGISTRY_PIN, _NETWORK_KEY, _RELAY_TICKET = range(1, 10)
_PARTNER_TICKET = 10
_OTHER_RELAY = 11
_NAMES = 13  # 14 and 15 are taken: issued invitations may have them, empty
_HEAD_BYTES = 3

_KEYS = 12
_KEYS_VALUE = struct.Struct(">32sQ32s")
"""The field with the recovery key, the generation and the signing key."""


class OtherRelay(NamedTuple):
    """A further relay of an invitation's network."""

    url: str
    key: bytes
    tls_pin: str | None


@dataclass(frozen=True, slots=True)
class Invitation:
    """The settings that a gateway needs for its first connection to a relay.

    Attributes:
        relay: the relay's WebSocket URL.
        relay_key: the public key that the relay serves at `/.well-known/rmb`.
        registry: URLs for `--registry` or `--substrate`, if the relay does not host the registry itself.
        ticket: the admission ticket; `None` if the relay is open to all.
        name: the name that the relay's operator suggests for the site. Untrusted text: check it before use.
        tls_pin: the pin of the relay's TLS key (see `tls_pins`), if no certificate authority vouches for it.
        registry_pin: the same for the server in `registry`.
        network_key: the public key of the relay's named network, if it is in one.
        known: that network's keys, if it has a recovery key. Use `keys`.
        relay_ticket: the secret with which a relay joins that network; such an invitation is not for a site.
        partner_ticket: the secret with which another network becomes its partner; not for a site either.
        others: the relays of the network to try if `relay` fails.
        names: the pattern within which the site chooses its name.
    """

    relay: str
    relay_key: bytes
    registry: tuple[str, ...] = ()
    ticket: str | None = field(default=None, repr=False)
    name: str | None = None
    tls_pin: str | None = None
    registry_pin: str | None = None
    network_key: bytes | None = field(default=None, kw_only=True)
    known: NetworkKeys | None = field(default=None, kw_only=True)
    relay_ticket: str | None = field(default=None, repr=False, kw_only=True)
    partner_ticket: str | None = field(default=None, repr=False, kw_only=True)
    others: tuple[OtherRelay, ...] = field(default=(), kw_only=True)
    names: str | None = field(default=None, kw_only=True)

    @property
    def keys(self) -> NetworkKeys | None:
        """The keys that the holder trusts at first; `None` outside a named network."""
        return None if self.network_key is None else self.known or NetworkKeys(self.network_key)

    def choices(self) -> list["Invitation"]:
        """Return one invitation for each of the relays, in the order in which to try them."""
        relays = (OtherRelay(self.relay, self.relay_key, self.tls_pin), *self.others)
        return [replace(self, relay=url, relay_key=key, tls_pin=pin, others=()) for url, key, pin in relays]

    def text(self) -> str:
        """Encode the invitation as an `rmbjoin…` string."""
        fields = [(_RELAY, self.relay.encode()), (_RELAY_KEY, self.relay_key)]
        fields += [(_REGISTRY, url.encode()) for url in self.registry]
        optional = (
            (_TICKET, self.ticket),
            (_NAME, self.name),
            (_TLS_PIN, self.tls_pin),
            (_REGISTRY_PIN, self.registry_pin),
            (_RELAY_TICKET, self.relay_ticket),
            (_PARTNER_TICKET, self.partner_ticket),
            (_NAMES, self.names),
        )
        fields += [(_NETWORK_KEY, self.network_key)] if self.network_key else []
        if self.known and self.known.recovery:
            fields += [(_KEYS, _KEYS_VALUE.pack(self.known.recovery, self.known.generation, self.known.signing))]
        fields += [(number, value.encode()) for number, value in optional if value is not None]
        fields += [(_OTHER_RELAY, key + f"{pin or ''} {url}".encode()) for url, key, pin in self.others]
        body = b"".join(bytes([number]) + len(value).to_bytes(2) + value for number, value in fields)
        return PREFIX + encode(body + _checksum(body))


def is_given_as_path(path: str) -> bool:
    """Return whether a path that cannot be opened may be an invitation, which must stay out of messages."""
    return PREFIX in path and "/" not in path


def read_invitation(text: str) -> Invitation:
    """Find and parse the invitation in pasted text. See `pasted` for the tolerated noise.

    Raises:
        BadRequest: there is not exactly one valid invitation. The message never quotes the input, which may contain a
            ticket.
    """
    tokens = find_tokens(text, PREFIX, _checked_body)
    if not tokens:
        raise BadRequest(f"no invitation found: expected a string from `rmb-relay invite` that begins with {PREFIX}")
    bodies = set(filter(None, tokens))
    if not bodies:
        raise BadRequest("the invitation is damaged or incomplete: copy all of it again")
    if len(bodies) > 1:
        raise BadRequest("the text contains several different invitations: paste only one")
    [body] = bodies
    try:
        found = _fields(body)
        [relay] = found[_RELAY]
        [key] = found[_RELAY_KEY]
        invitation = Invitation(
            relay.decode(),
            key,
            tuple(url.decode() for url in found.get(_REGISTRY, ())),
            _optional(found, _TICKET),
            _optional(found, _NAME),
            _optional(found, _TLS_PIN),
            _optional(found, _REGISTRY_PIN),
            network_key=next(iter(found.get(_NETWORK_KEY, ())), None),
            relay_ticket=_optional(found, _RELAY_TICKET),
            partner_ticket=_optional(found, _PARTNER_TICKET),
            others=tuple(map(_other_relay, found.get(_OTHER_RELAY, [])[:OTHERS_MAX])),
            names=_optional(found, _NAMES),
        )
        relay_of_url(invitation.relay)
    except (KeyError, ValueError, BadRequest):
        invitation = None
    if invitation is None or len(invitation.relay_key) != RELAY_KEY_BYTES:
        raise BadRequest("the invitation contains no usable relay: request a new one")
    if any(pin is not None and not is_pin(pin) for pin in (invitation.tls_pin, invitation.registry_pin)):
        raise BadRequest("the invitation contains no usable pin of the relay's TLS key: request a new one")
    if invitation.network_key is not None and len(invitation.network_key) != NETWORK_KEY_BYTES:
        raise BadRequest("the invitation contains no usable network key: request a new one")
    if invitation.names is not None:
        check_pattern(invitation.names)
    return replace(invitation, known=_keys(invitation.network_key, found[_KEYS][0])) if _KEYS in found else invitation


def _keys(network_key: bytes | None, value: bytes) -> NetworkKeys:
    if network_key is not None and len(value) == _KEYS_VALUE.size:
        recovery, generation, signing = _KEYS_VALUE.unpack(value)
        if (generation == 0) == (signing == network_key):
            return NetworkKeys(network_key, recovery, generation, signing if generation else None)
    raise BadRequest("the invitation contains no usable recovery key: request a new one")


def _other_relay(value: bytes) -> OtherRelay:
    pin, url = value[RELAY_KEY_BYTES:].decode().split(" ")
    relay_of_url(url)
    if pin and not is_pin(pin):
        raise ValueError("not a pin")
    return OtherRelay(url, value[:RELAY_KEY_BYTES], pin or None)


def _optional(found: dict[int, list[bytes]], number: int) -> str | None:
    return found[number][0].decode() if number in found else None


def _checked_body(text: str) -> bytes | None:
    raw = decode(text.encode(), CHARS_MAX)
    body = raw[:-_CHECKSUM_BYTES]
    checksum = raw[-_CHECKSUM_BYTES:]
    return body if body and checksum == _checksum(body) else None


def _fields(body: bytes) -> dict[int, list[bytes]]:
    """Parse an invitation's body into lists of values by field number.

    Raises:
        ValueError: the last field is truncated.
    """
    found: dict[int, list[bytes]] = {}
    while body:
        size = int.from_bytes(body[1:_HEAD_BYTES])
        value = body[_HEAD_BYTES : _HEAD_BYTES + size]
        rest = body[_HEAD_BYTES + size :]
        if len(body) < _HEAD_BYTES or len(value) < size:
            raise ValueError("truncated field")
        found.setdefault(body[0], []).append(value)
        body = rest
    return found


def _checksum(body: bytes) -> bytes:
    return hashlib.sha256(body).digest()[:_CHECKSUM_BYTES]
