"""What a client shows a registry that is closed to strangers: the ticket of its relay, and proof of its account.

The proof is no token: relays of other makes ignore the audience of a token, so the host could sign in there with one.
"""

import re
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.signatures import Signer
from rmb_peer.protocol.twin_record import sign_claim, verify_claim
from rmb_peer.registry.urls import RegistryUrl, http_of_relay
from rmb_peer.runtime.http_response import TICKET_HEADER

SCHEME = "RMB-Account"
"""Of the header `Authorization`."""

PROOF_AGE_S_MAX = 300
"""How far the time of a proof may be from the host's."""

_PROOF = re.compile(rf"{SCHEME} +([0-9a-f]{{64}}) (\S+) ([0-9]{{1,12}}) ([0-9a-f]{{130}})", re.IGNORECASE | re.ASCII)


@dataclass(frozen=True, slots=True)
class Credentials:
    """Those of one client.

    Attributes:
        signer: key of its twin, if it has one.
        relays: URLs of its relays.
        ticket_of: the ticket for one of these.
    """

    signer: Signer | None = field(default=None, repr=False)
    relays: Sequence[str] = ()
    ticket_of: Callable[[str], str | None] = lambda url: None

    def headers(self, registry: RegistryUrl, now_s: int) -> dict[str, str]:
        """For one request. A ticket goes to the relay that it is for alone, and with TLS if that relay has it."""
        headers = {}
        for relay in self.relays:
            if registry.base.startswith(f"{http_of_relay(relay)}/") and (ticket := self.ticket_of(relay)):
                headers[TICKET_HEADER] = ticket
        if self.signer is not None:
            signature = sign_claim(self.signer, _signed(registry.audience, now_s)).hex()
            headers["Authorization"] = f"{SCHEME} {self.signer.account.hex()} {registry.audience} {now_s} {signature}"
        return headers


def proven_account(authorization: str, names: Collection[str], now_s: float) -> bytes | None:
    """The account whose key has made a header; `None` for a header of another scheme.

    Args:
        authorization: the header.
        names: of this registry.
        now_s: Unix seconds.

    Raises:
        BadRequest: it has another form, is for another registry, or is of another time.
        InvalidSignature: the account did not make it.
    """
    if authorization.partition(" ")[0].lower() != SCHEME.lower():
        return None
    proof = _PROOF.fullmatch(authorization)
    if proof is None:
        raise BadRequest(f"expected Authorization: {SCHEME} ACCOUNT REGISTRY SECONDS SIGNATURE")
    account, audience, made_at_s = bytes.fromhex(proof[1]), proof[2], int(proof[3])
    if audience not in names:
        raise BadRequest(f"the proof is made out to another registry; this one is known as {', '.join(sorted(names))}")
    if abs(now_s - made_at_s) > PROOF_AGE_S_MAX:
        raise BadRequest(f"the proof is {abs(now_s - made_at_s):.0f} s off: set the clock that is wrong, best by NTP")
    verify_claim(bytes.fromhex(proof[4]), account, _signed(audience, made_at_s))
    return account


def _signed(audience: str, at_s: int) -> str:
    """In the place of a claim's audience. No registry has blanks in its name, so neither passes for the other."""
    return f"read {audience} {at_s}"
