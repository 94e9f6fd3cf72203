"""Admission rules and HTTP responses for posts from other relays. No I/O.

| Post | Result |
|---|---|
| valid signature | accepted as that relay |
| invalid signature | 401, regardless of other settings |
| unsigned, from the address of a listed relay | accepted as that relay |
| unsigned response or stream frame for a request that this relay posted | accepted, see `expected_responses` |
| unsigned post of a response for a twin that has other relays too | accepted or 503, see `foreign_responses` |
| any other unsigned post | accepted with `--federation-open`, else 401 |

A signature authenticates a name but does not make it trustworthy, since anyone can own a domain. It lets limits and
rejections apply per name. Other implementations treat every 4xx as a permanent "destination offline" (spec rmb 6.8), so
unsigned relays get 503 when they exceed the rate limit; signing relays get 429.
"""

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING

from relay.federation.signature import SCHEME, BadPostSignature, SignedPost
from relay.routing_rules import Refusal

if TYPE_CHECKING:
    from rmb_peer.protocol.directory.partner_facts import PartnerRelay

UNAUTHORIZED = 401  # RFC 9110, 15.5.2
TOO_MANY = 429  # RFC 6585, 4
UNAVAILABLE = 503  # RFC 9110, 15.6.4


@dataclass(frozen=True, slots=True)
class PostAnswer:
    """The HTTP response to a post from another relay (spec rmb 6.8).

    Attributes:
        status: the HTTP status. The sending relay treats 4xx as permanent, except 429.
        text: the body.
        retry_after_s: seconds for `Retry-After` (RFC 9110, 10.2.3); 0 omits the header.
    """

    status: int
    text: str = ""
    retry_after_s: int = 0


ACCEPTED = PostAnswer(202)


def bad_request(text: str) -> PostAnswer:
    """Return a 400 response, which the sending relay treats as permanent."""
    return PostAnswer(400, f"bad request: {text}")


def answer_of(refusal: Refusal) -> PostAnswer:
    """Convert a `Refusal` whose code is an HTTP status into an HTTP response."""
    return PostAnswer(refusal.code, refusal.text, math.ceil(refusal.retry_after_ms / 1000))


@dataclass(frozen=True, slots=True)
class Caller:
    """The identity of a remote relay that posts to this relay.

    Attributes:
        name: the relay's name, or its address if the name is unknown.
        signed: whether the name is authenticated by a signature.
        budget: the key under which its requests are rate-limited; keys of names and of addresses never collide.
        is_own: whether it is a relay of this relay's named network.
        partner: its entry in the directory, if it is a partner's relay.
    """

    name: str
    signed: bool
    budget: str
    is_own: bool = False
    partner: "PartnerRelay | None" = None


def admit_signed(claim: SignedPost) -> Caller:
    """Return the sending relay of an HTTP POST, as stated in its signature header.

    Trust the result only after verifying the signature.
    """
    return Caller(claim.from_domain, True, f"relay {claim.from_domain}")


def admit_unsigned(address: str, listed: str | None, open_to_all: bool) -> Caller | None:
    """Identify the relay that sent an unsigned HTTP POST.

    Return `None` if the relay is not listed and federation is not open to all. In that case it may post only
    responses.

    Args:
        address: the source address.
        listed: the name of the `--federation-from` relay that has this address, if any.
        open_to_all: the value of `--federation-open`.
    """
    if listed is not None:
        return Caller(listed, False, f"listed {listed}")
    return Caller(address, False, address) if open_to_all else None


def unsigned(address: str) -> Refusal:
    """Return the 401 rejection for an unsigned post from `address`; its text explains how to allow that relay."""
    return Refusal(
        "relay_unsigned",
        f"this relay accepts messages from relays that sign what they post ({SCHEME}); its operator can accept one "
        f"that cannot: rmb-relay --federation-from NAME={address}",
        UNAUTHORIZED,
    )


UNSIGNED_BEHIND_PROXY = Refusal(
    "relay_unsigned",
    "this relay sees only a proxy's address; to accept a relay that cannot sign, its operator must list the proxy in "
    "--trusted-proxy, and that relay in --federation-from",
    UNAUTHORIZED,
)

UNVERIFIED_RESPONSE = Refusal(
    "relay_unsigned", "this relay cannot verify the response: try the twin's other relays, or later", UNAVAILABLE, 1000
)


def outside_network(name: str, network: str) -> Refusal:
    """Return the 401 rejection for a relay that is not in this relay's named network."""
    return Refusal(
        "relay_key",
        f"{name} is not, or no longer, a relay of the network {network}; its operator can accept it with "
        f"--federation-from {name}",
        UNAUTHORIZED,
    )


NO_PARTNER = Refusal(
    "relay_key", "the signature is not that of a known relay of a present partner of this network", UNAUTHORIZED
)


def refuse_claim(claim: SignedPost, domains: frozenset[str], now_s: float) -> Refusal | None:
    """Check the names and time in the signature header of another relay's HTTP POST.

    Return a rejection if the header names another recipient, names this relay as the sender, or has a time too far from
    this relay's clock. Otherwise return `None`. The signature itself is not verified here.

    Args:
        claim: the parsed header.
        domains: the names of this relay.
        now_s: Unix seconds.
    """
    try:
        claim.check_addressee(domains)
        claim.check_time(now_s)
    except BadPostSignature as error:
        return bad_signature(str(error))
    if claim.from_domain in domains:  # a loop, or two relays with one name
        return bad_signature(f"the signature is in the name of this relay itself, {claim.from_domain}")
    return None


def bad_signature(text: str) -> Refusal:
    """Return a 401 rejection for an invalid signature, with `text` as the reason."""
    return Refusal("relay_signature", text, UNAUTHORIZED)


def wrong_signature(claim: SignedPost) -> Refusal:
    """Return the 401 rejection for an HTTP POST whose signature does not match the sending relay's published key."""
    return bad_signature(
        f"the signature was not made for this body with the relay_key of https://{claim.from_domain}/.well-known/rmb"
    )


def no_key(claim: SignedPost, text: str, final: bool, after_s: float) -> Refusal:
    """Return the rejection for a signed HTTP POST when the sending relay's public key is unavailable.

    `text` says why. The status is 401 if the failure is permanent (`final`), else 503 with a retry delay of `after_s`
    seconds.
    """
    if final:
        return Refusal("relay_key", f"the signature of {claim.from_domain} cannot be checked: {text}", UNAUTHORIZED)
    wait_s = _whole_seconds(after_s)
    text = f"the signature of {claim.from_domain} cannot be checked: {text}; try again in {wait_s} s"
    return Refusal("relay_key", text, UNAVAILABLE, wait_s * 1000)


def too_fast(caller: Caller, what: str, per_minute: int, after_s: float) -> Refusal:
    """Return the rejection for another relay that exceeds its rate limit: 429 if it signs its requests, else 503.

    The message says that the limit is `per_minute` of `what`, and asks for a retry in `after_s` seconds.
    """
    wait_s = _whole_seconds(after_s)
    text = f"more than {per_minute} {what} per minute from {caller.name}: try again in {wait_s} s"
    return Refusal("relay_rate", text, TOO_MANY if caller.signed else UNAVAILABLE, wait_s * 1000)


def _whole_seconds(seconds: float) -> int:
    """Round up to whole seconds, at least 1, as `Retry-After` requires (RFC 9110, 10.2.3)."""
    return max(1, math.ceil(seconds))
