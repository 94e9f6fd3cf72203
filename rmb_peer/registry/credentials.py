"""Client authentication for a private registry: the relay's ticket, and a signed proof of the client's account.

The proof is deliberately not the JWT that authenticates to a relay. Other relay implementations ignore a JWT's
audience, so the registry's host could use it to impersonate the client there.
"""

import re
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.signatures import Signer
from rmb_peer.protocol.twin_record import sign_claim, verify_claim
from rmb_peer.registry.urls import RegistryUrl, http_of_relay
from rmb_peer.runtime.network.http_response import TICKET_HEADER

SCHEME = "RMB-Account"
"""The scheme of the HTTP `Authorization` header in which a client proves, by a signature, that it owns an account."""

PROOF_AGE_S_MAX = 300
"""Maximum seconds between the timestamp in a client's signed `Authorization` header and the registry's clock.

A header with a greater difference is rejected.
"""

NAME_ADVICE = "Use such an address, or add yours with its port to the relay's --domain, as in localhost:8080"

_PROOF = re.compile(rf"{SCHEME} +([0-9a-f]{{64}}) (\S+) ([0-9]{{1,12}}) ([0-9a-f]{{130}})", re.IGNORECASE | re.ASCII)


@dataclass(frozen=True, slots=True)
class Credentials:
    """The credentials with which a client authenticates to a private registry.

    Attributes:
        signer: the key of its twin, if it has one.
        relays: the URLs of its relays.
        ticket_of: returns the ticket for a relay URL.
        name: the site name to choose if a ticket admits this key as a new site of a fleet.
    """

    signer: Signer | None = field(default=None, repr=False)
    relays: Sequence[str] = ()
    ticket_of: Callable[[str], str | None] = lambda url: None
    name: str | None = None

    def headers(self, registry: RegistryUrl, now_s: int) -> dict[str, str]:
        """Return the authentication headers for one registry request.

        A ticket is sent only to the relay that it is for, and only over TLS if that relay uses TLS.
        """
        headers = {}
        for relay in self.relays:
            if registry.base.startswith(f"{http_of_relay(relay)}/") and (ticket := self.ticket_of(relay)):
                headers[TICKET_HEADER] = ticket
        if self.signer is not None:
            signature = sign_claim(self.signer, _signed(registry.audience, now_s)).hex()
            headers["Authorization"] = f"{SCHEME} {self.signer.account.hex()} {registry.audience} {now_s} {signature}"
        return headers


def proven_account(authorization: str, names: Collection[str], now_s: float) -> bytes | None:
    """Verify the signed `Authorization` header by which a client proves that it owns an account, and return the
    account.

    Return `None` if the header has another scheme.

    Args:
        authorization: the `Authorization` header.
        names: the names of this registry.
        now_s: Unix seconds.

    Raises:
        BadRequest: the header is malformed, is for another registry, or has a timestamp too far from `now_s`.
        InvalidSignature: the signature is invalid.
    """
    if authorization.partition(" ")[0].lower() != SCHEME.lower():
        return None
    proof = _PROOF.fullmatch(authorization)
    if proof is None:
        raise BadRequest(f"expected Authorization: {SCHEME} ACCOUNT REGISTRY SECONDS SIGNATURE")
    account = bytes.fromhex(proof[1])
    audience = proof[2]
    made_at_s = int(proof[3])
    if audience not in names:
        known = ", ".join(sorted(names))
        raise BadRequest(f"the proof is made out to another registry; this one is known as {known}. {NAME_ADVICE}")
    if abs(now_s - made_at_s) > PROOF_AGE_S_MAX:
        raise BadRequest(f"the proof is {abs(now_s - made_at_s):.0f} s off: set the clock that is wrong, best by NTP")
    verify_claim(bytes.fromhex(proof[4]), account, _signed(audience, made_at_s))
    return account


def _signed(audience: str, at_s: int) -> str:
    """Return the string that a client signs to authenticate to the registry named `audience` at Unix time `at_s`.

    The signature has the format of a claim (a request for a twin id), with this string in place of the registry's name.
    This string contains spaces, and registry names never do. So neither kind of signature can be replayed as the other.
    """
    return f"read {audience} {at_s}"
