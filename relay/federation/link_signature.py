"""Authentication of a relay that opens a WebSocket (a link) to another relay. No I/O: nonce and time are arguments.

The upgrade request carries the same `Authorization` header as an HTTP POST between relays (see `signature`), and

    RMB-Nonce: <32 hex digits>

The signature covers the nonce instead of a body, with a different domain-separation prefix. Without the nonce, two
links opened within one second would have the same signature, and the second would look like a replay.
`Sec-WebSocket-Key` cannot serve as the nonce, because a proxy may open its own WebSocket.
"""

import re
from collections.abc import Mapping

from relay.federation.identity import RelayIdentity
from relay.federation.signature import LINK, BadPostSignature, sign_post

NONCE_HEADER = "RMB-Nonce"
NONCE_BYTES = 16
"""Size of the random value that a relay signs when it opens a WebSocket to another relay, to prevent replays.

One relay would have to connect about 2^64 times within two minutes to pick the same value twice.
"""

_NONCE = re.compile(r"[0-9a-f]{32}")


def sign_link(
    identity: RelayIdentity, from_domain: str, to_domain: str, nonce: bytes, now_s: float
) -> Mapping[str, str]:
    """Return the headers that authenticate this relay's WebSocket upgrade.

    Args:
        identity: this relay's key.
        from_domain: this relay's normalised name.
        to_domain: the remote relay's normalised name, as twin records list it.
        nonce: `NONCE_BYTES` random bytes.
        now_s: Unix seconds.
    """
    assert len(nonce) == NONCE_BYTES
    return {**sign_post(identity, from_domain, to_domain, nonce, now_s, LINK), NONCE_HEADER: nonce.hex()}


def parse_nonce(header: str | None) -> bytes:
    """Parse the `RMB-Nonce` header of an upgrade.

    Raises:
        BadPostSignature: the header is missing or malformed.
    """
    text = (header or "").strip(" \t")
    if not _NONCE.fullmatch(text):
        raise BadPostSignature(f"{NONCE_HEADER} must be {2 * NONCE_BYTES} hex digits in lower case")
    return bytes.fromhex(text)
