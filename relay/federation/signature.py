"""Signing and verification of posts between relays. No I/O: the time is an argument.

A request carries

    Authorization: RMB-Relay from="<domain>", to="<domain>", ts="<seconds>", sig="<base64>"

Other implementations ignore the header (spec rmb 6.8 does not authenticate posts, which 10.9 lists as a weakness). The
posting relay signs these bytes with its ed25519 key (`relay/federation/identity.py`):

| Bytes | Content |
|---|---|
| 15 | the purpose, `rmb-relay-post` and a zero byte, for domain separation |
| 2 + n | length of `from` (unsigned, big-endian), then `from` in ASCII |
| 2 + n | the same for `to` |
| 8 | `ts`, Unix seconds (unsigned, big-endian) |
| 32 | BLAKE2b-256 (RFC 7693, unkeyed) of the body |

`from` and `to` are normalised relay names (`normalize_relay`): lower case, `host` or `host:port`. `to` prevents replay
to another relay; `ts` and deduplication prevent replay to the same one.

The same header opens a link (`link_signature`), with a different 15-byte purpose, so that neither signature can replace
the other.

No constant-time comparison is needed: all checked values are public, and the library signs in constant time.
"""

import base64
import binascii
import hashlib
import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime

from relay.federation.identity import SIGNATURE_BYTES, RelayIdentity, signed_by
from rmb_peer.protocol.errors import BadRequest, PeerError
from rmb_peer.protocol.names import normalize_relay

HEADER = "Authorization"
SCHEME = "RMB-Relay"

CLOCK_S_MAX = 60
"""Maximum seconds by which another relay's signing time may differ from this relay's clock.

A signature with a larger difference in either direction is rejected. With NTP, clocks differ by milliseconds.
"""

HEADER_CHARS_MAX = 1024
"""Maximum length of the signature header. Two 253-character names, a time, a signature and two keys need 850."""

POST = b"rmb-relay-post\0"
LINK = b"rmb-relay-link\0"
"""The prefix of the signed bytes when a relay opens a WebSocket (link) to another relay.

It differs from `POST`, the prefix for HTTP POST requests, so that neither signature can be used for the other purpose.
"""

_NAMES = ("from", "to", "ts", "sig")
_PARAMETER = re.compile(r'[ \t]*([A-Za-z][A-Za-z0-9_-]{0,31})[ \t]*=[ \t]*"([^"\\\x00-\x1f\x7f]*)"[ \t]*(?:,|\Z)')
_TS = re.compile(r"0|[1-9][0-9]{0,11}")
_KEYS = re.compile(r"([0-9a-f]{64})/([0-9a-f]{64})")
_SIG_CHARS = 88  # base64 of 64 bytes


class BadPostSignature(PeerError):
    """The signature of an HTTP POST from another relay is malformed or not acceptable.

    The error message is safe to return to the sender.
    """

    code = 401


@dataclass(frozen=True, slots=True)
class SignedPost:
    """The parsed, not yet verified, `Authorization` header of an HTTP POST from another relay.

    Attributes:
        from_domain: the sending relay's normalised name.
        to_domain: the receiving relay's normalised name.
        ts_s: the signing time, in Unix seconds by the sender's clock.
        signature: the ed25519 signature, 64 bytes.
        partner: the keys of the sender's network and of the sender, if it posts as a partner's relay. They are not
            signed: they only say which key of the directory must have made the signature.
    """

    from_domain: str
    to_domain: str
    ts_s: int
    signature: bytes
    partner: tuple[bytes, bytes] | None = None

    def check_addressee(self, domains: frozenset[str]) -> None:
        """Check that the signed HTTP POST is addressed to one of `domains`, the names of this relay.

        Raises:
            BadPostSignature: it is addressed to another relay.
        """
        if self.to_domain not in domains:
            names = ", ".join(sorted(domains))
            raise BadPostSignature(f"the signature is made out to {self.to_domain}; this relay is {names}")

    def check_time(self, now_s: float) -> None:
        """Check that the signing time is within `CLOCK_S_MAX` of `now_s` (Unix seconds).

        Raises:
            BadPostSignature: it is not; the message gives both times.
        """
        ours_s = int(now_s)
        apart_s = abs(self.ts_s - ours_s)
        if apart_s > CLOCK_S_MAX:
            side = "before" if self.ts_s < ours_s else "after"
            raise BadPostSignature(
                f"the signature's time, {_shown(self.ts_s)}, is {apart_s} s {side} this relay's, {_shown(ours_s)}; "
                f"at most {CLOCK_S_MAX} s are accepted: set the clock"
            )

    def is_signed_by(self, public_key: bytes, body: bytes, purpose: bytes = POST) -> bool:
        """Return whether the signature is valid for `body` and this header's names and time.

        Args:
            public_key: the key of the relay `from_domain`.
            body: the body as received.
            purpose: the prefix of the signed bytes: `POST` for an HTTP POST, `LINK` for a WebSocket upgrade.
        """
        message = signed_bytes(self.from_domain, self.to_domain, self.ts_s, body, purpose)
        return signed_by(public_key, message, self.signature)


def sign_post(
    identity: RelayIdentity, from_domain: str, to_domain: str, body: bytes, now_s: float, purpose: bytes = POST
) -> Mapping[str, str]:
    """Sign an HTTP POST to another relay, and return its `Authorization` header.

    Args:
        identity: this relay's key.
        from_domain: this relay's name: the first `--domain`, normalised.
        to_domain: the remote relay's normalised name, as twin records list it.
        body: exactly the bytes that will be sent.
        now_s: Unix seconds.
        purpose: the prefix of the signed bytes: `POST` for an HTTP POST, `LINK` for a WebSocket upgrade.
    """
    ts_s = int(now_s)
    signature = base64.b64encode(identity.sign(signed_bytes(from_domain, to_domain, ts_s, body, purpose))).decode()
    return {HEADER: f'{SCHEME} from="{from_domain}", to="{to_domain}", ts="{ts_s}", sig="{signature}"'}


def signed_bytes(from_domain: str, to_domain: str, ts_s: int, body: bytes, purpose: bytes = POST) -> bytes:
    """Return the bytes that a relay signs to authenticate a request to another relay.

    They hold `purpose` (a prefix that tells an HTTP POST from a WebSocket upgrade), the names of the sending and the
    receiving relay, the time, and the hash of the body.
    """
    names = b"".join(len(name).to_bytes(2) + name.encode("ascii") for name in (from_domain, to_domain))
    return purpose + names + ts_s.to_bytes(8) + hashlib.blake2b(body, digest_size=32).digest()


def parse_header(header: str | None) -> SignedPost | None:
    """Parse an `RMB-Relay` `Authorization` header; return `None` if it is absent or has another scheme.

    Raises:
        BadPostSignature: the header is malformed.
    """
    scheme, _, rest = (header or "").strip(" \t").partition(" ")
    if scheme.lower() != SCHEME.lower():
        return None
    if len(rest) > HEADER_CHARS_MAX:
        raise BadPostSignature(f"the {SCHEME} header is longer than {HEADER_CHARS_MAX} characters")
    found = _parameters(rest)
    if missing := [name for name in _NAMES if name not in found]:
        raise BadPostSignature(f"the {SCHEME} header lacks {', '.join(missing)}")
    names = _domain(found["from"], "from"), _domain(found["to"], "to")
    return SignedPost(*names, _seconds(found["ts"]), _signature(found["sig"]), _partner(found.get("partner")))


def as_partner(headers: Mapping[str, str], network_key: bytes, relay_key: bytes) -> Mapping[str, str]:
    """Add to signed headers that they are from a relay of a partner network; see `SignedPost.partner`."""
    return {**headers, HEADER: f'{headers[HEADER]}, partner="{network_key.hex()}/{relay_key.hex()}"'}


def _partner(text: str | None) -> tuple[bytes, bytes] | None:
    if text is None:
        return None
    if (keys := _KEYS.fullmatch(text)) is None:
        raise BadPostSignature(f"partner in the {SCHEME} header is not two keys")
    return bytes.fromhex(keys[1]), bytes.fromhex(keys[2])


def _parameters(text: str) -> dict[str, str]:
    """Parse `name="value"` pairs (RFC 9110, 11.4; quoted, without escapes). Unknown names are allowed."""
    found: dict[str, str] = {}
    position = 0
    while position < len(text):
        match = _PARAMETER.match(text, position)
        if match is None:
            raise BadPostSignature(f'the {SCHEME} header is malformed: expected name="value", ...')
        name = match[1].lower()
        if name in found:
            raise BadPostSignature(f"the {SCHEME} header gives {name} twice")
        found[name] = match[2]
        position = match.end()
    return found


def _domain(text: str, name: str) -> str:
    try:
        normal = normalize_relay(text)
    except BadRequest as error:
        raise BadPostSignature(f"{name} in the {SCHEME} header: {error}") from None
    if normal != text:
        raise BadPostSignature(f"{name} in the {SCHEME} header must be written as {normal!r}")
    return normal


def _seconds(text: str) -> int:
    if not _TS.fullmatch(text):
        raise BadPostSignature(f"ts in the {SCHEME} header is not a number of seconds")
    return int(text)


def _signature(text: str) -> bytes:
    try:
        raw = base64.b64decode(text, validate=True) if len(text) == _SIG_CHARS else b""
    except (binascii.Error, ValueError):  # ValueError: not ASCII
        raw = b""
    if len(raw) != SIGNATURE_BYTES or base64.b64encode(raw).decode() != text:  # canonical encoding only
        raise BadPostSignature(f"sig in the {SCHEME} header is not the base64 of {SIGNATURE_BYTES} bytes")
    return raw


def _shown(seconds: int) -> str:
    """Format Unix seconds as "ISO 8601 (seconds)", or as the number alone if the date is out of range."""
    try:
        return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%SZ} ({seconds})"
    except (ValueError, OverflowError, OSError):
        return str(seconds)
