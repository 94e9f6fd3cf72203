"""Authentication, rate limiting and deduplication of posts and links from other relays.

The rules are in `admission.py`. All checks that do not need the body run before it is read, so that untrusted clients
cannot make this relay read data that it will reject.
"""

import logging
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace

from relay.federation.address_policy import AddressPolicy
from relay.federation.expected_responses import ExpectedResponses
from relay.federation.inbound.admission import (
    ACCEPTED,
    NO_PARTNER,
    TOO_MANY,
    UNSIGNED_BEHIND_PROXY,
    UNVERIFIED_RESPONSE,
    Caller,
    PostAnswer,
    admit_signed,
    admit_unsigned,
    answer_of,
    bad_signature,
    no_key,
    outside_network,
    refuse_claim,
    too_fast,
    unsigned,
    wrong_signature,
)
from relay.federation.inbound.allowlist import ListedRelays
from relay.federation.inbound.dedup import DeduplicationFailed, PostDeduplicator, Seen, post_of
from relay.federation.inbound.foreign_responses import ForeignResponses
from relay.federation.inbound.settings import InboundSettings
from relay.federation.link_signature import parse_nonce
from relay.federation.peers import KeyUnknown, RelayKeys
from relay.federation.signature import LINK, POST, BadPostSignature, SignedPost, parse_header
from relay.limits.address_rates import AddressRates
from relay.limits.client_address import read_address
from relay.monitoring.metrics import Metrics
from relay.routing_rules import Refusal
from rmb_peer.runtime.logs import event, get_logger

CALLERS_MAX = 10_000
"""Maximum number of remote relays (by name or IP address) whose request rates are tracked, with LRU eviction."""

BYTES_PER_MINUTE = 4 * 1024**3
"""Byte rate limit per remote relay: half of a twin's default limit, and about 500 Mbit/s."""

TOLD_S = 60.0
"""Minimum interval between warnings about rejected relays, so that untrusted clients cannot flood the log."""

BEGUN_RETRY_S = 1
"""Seconds of `Retry-After` sent to a relay that repeats an HTTP POST while the first copy is still being processed."""

_CONFLICT = 409  # RFC 9110, 15.5.10
_FAILED = 500
_LOG = get_logger("relay.federation")


@dataclass(frozen=True, slots=True)
class AdmittedRelay:
    """A remote relay whose HTTP POST has passed the header checks, so that the request body may be read.

    Attributes:
        address: the source address of the post.
        caller: the relay's identity. For a signed post, trust it only after verifying the signature.
        claim: the parsed signature header; `None` for an unsigned post.
        key: the public key to verify the signature with.
        answers_only: whether the remote relay may post only responses.
    """

    address: str
    caller: Caller
    claim: SignedPost | None = None
    key: bytes = b""
    answers_only: bool = False


class PostGate:
    """Decides whether to accept HTTP POSTs and WebSockets from other relays.

    It authenticates, rate-limits and deduplicates them.
    """

    def __init__(
        self,
        settings: InboundSettings,
        *,
        domains: frozenset[str],
        keys: RelayKeys,
        listed: ListedRelays,
        repeats: PostDeduplicator,
        awaited: ExpectedResponses,
        metrics: Metrics,
        now_s: Callable[[], float],
        clock: Callable[[], float],
        places: AddressPolicy | None = None,
        foreign: ForeignResponses | None = None,
    ) -> None:
        """Create the admission check for HTTP posts and WebSocket connections from other relays.

        Args:
            settings: the inbound federation settings.
            domains: the normalised names of this relay.
            keys: the cache of other relays' public keys.
            listed: identifies the configured relays that do not sign their posts, by source address.
            repeats: deduplicates posts.
            awaited: the requests that this relay has forwarded, whose responses may arrive unsigned.
            metrics: counts rejections.
            now_s: returns Unix seconds.
            clock: returns monotonic seconds.
            places: has the relays of this relay's named network, if it is in one.
            foreign: judges responses to requests that other relays forwarded; `None` rejects them.
        """
        self._places = places
        self._network = None if places is None else places.network
        self._border = None if places is None else places.border
        self._settings = settings
        self._domains = domains
        self._keys = keys
        self._listed = listed
        self._repeats = repeats
        self._awaited = awaited
        self._foreign = foreign
        self._metrics = metrics
        self._now_s = now_s
        self._clock = clock
        self._rates = AddressRates(settings.posts_per_minute, CALLERS_MAX)
        self._bytes = AddressRates(BYTES_PER_MINUTE, CALLERS_MAX)
        self._warned_at: float | None = None

    async def enter(self, authorization: str | None, address: str) -> AdmittedRelay | PostAnswer:
        """Check the signature header and IP address of another relay's HTTP POST before its body is read.

        Args:
            authorization: the `Authorization` header, if any.
            address: the client's IP address, from the connection or from a trusted proxy.

        Returns:
            the admitted relay, or the HTTP response that rejects the post.
        """
        address = str(read_address(address) or address)
        try:
            claim = parse_header(authorization)
        except BadPostSignature as error:
            return self._refuse(bad_signature(str(error)), address)
        if claim is None:
            return await self._enter_unsigned(address)
        if claim.partner is not None:
            return self._enter_partner(claim, *claim.partner, address)
        refusal = refuse_claim(claim, self._domains, self._now_s()) or self._refuse_outsider(claim.from_domain)
        if refusal is not None:
            return self._refuse(refusal, address)
        if self._network is not None and (relay := self._network.sender(claim.from_domain)) is not None:
            return AdmittedRelay(address, replace(admit_signed(claim), is_own=True), claim, relay.key)
        try:
            key = await self._keys.key(claim.from_domain, address)
        except KeyUnknown as error:
            return self._refuse(no_key(claim, str(error), error.final, error.after_s), address)
        return AdmittedRelay(address, admit_signed(claim), claim, key)

    async def accept(
        self, entrant: AdmittedRelay, body: bytes, handle: Callable[[bytes], Awaitable[PostAnswer]]
    ) -> PostAnswer:
        """Verify, rate-limit and deduplicate another relay's HTTP POST, pass its body to `handle`, and return the
        response.

        Args:
            entrant: the sending relay, as `enter` returned it after checking the headers.
            body: the complete body.
            handle: stores or rejects the envelope; returns 202, 4xx (permanent) or 5xx (temporary).
        """
        caller = entrant.caller
        refusal = await self._refuse_signature(entrant, body)
        if refusal is None and caller.partner is not None:
            self._charge_partner(caller, len(body))
        elif refusal is None and entrant.claim is not None:  # charge a name only once it is authenticated
            refusal = self._too_fast(caller, len(body))
        elif refusal is None:  # the post was counted in `enter`; only its bytes remain
            self._bytes.charge(caller.budget, len(body), self._clock())
        if refusal is None and entrant.answers_only:
            refusal = await self._refuse_unexpected(body, entrant.address)
        if refusal is not None:
            return self._refuse(refusal, entrant.address)
        post = post_of(caller.budget, body, entrant.claim.signature if entrant.claim else b"")
        try:
            seen = await self._repeats.begin(post)
        except DeduplicationFailed as error:
            return PostAnswer(_FAILED, f"switch error: {error}")
        if seen is not Seen.NEW:
            return self._duplicate_response(seen)
        answer = await handle(body)
        if answer == ACCEPTED:
            await self._repeats.stored(post)
        elif answer.status < 500:
            await self._repeats.refused(post)
        else:
            await self._repeats.failed(post)
        return answer

    async def open_link(self, authorization: str | None, nonce: str | None, address: str) -> Caller | PostAnswer:
        """Authenticate another relay's request to open a WebSocket for sending envelopes. A signature is required.

        Args:
            authorization, nonce: the header values, see `link_signature`.
            address: the client's IP address, from the connection or from a trusted proxy.

        Returns:
            the authenticated relay, or the HTTP response that rejects the upgrade.
        """
        entrant = await self.enter(authorization, address)
        if isinstance(entrant, PostAnswer):
            return entrant
        assert entrant.claim is not None  # an unsigned upgrade is handled as a client's
        try:
            signed = parse_nonce(nonce)
        except BadPostSignature as error:
            return self._refuse(bad_signature(str(error)), address)
        if refusal := await self._refuse_signature(entrant, signed, LINK):
            return self._refuse(refusal, address)
        self._charge_partner(entrant.caller, 0)
        proof = post_of(entrant.caller.budget, LINK + signed, entrant.claim.signature)
        try:
            seen = await self._repeats.begin(proof)
        except DeduplicationFailed as error:
            return PostAnswer(_FAILED, f"switch error: {error}")
        if seen is not Seen.NEW:
            self._metrics.repeats += 1
            return PostAnswer(_CONFLICT, "this signature was already used to open a link")
        await self._repeats.refused(proof)  # the signature is single-use
        return entrant.caller

    def refuse_rate(self, caller: Caller, size_bytes: int = 0) -> Refusal | None:
        """Count an envelope that another relay (`caller`) sent over a WebSocket against that relay's rate limits.

        Return a rejection if a limit is exceeded, otherwise `None`.
        """
        return self._refuse_outsider(caller.name) or self._too_fast(caller, size_bytes)

    def _refuse_outsider(self, name: str) -> Refusal | None:
        """In a named network, reject a relay that neither the directory nor one of the operator's flags names."""
        if self._places is None or self._network is None or self._network.sender(name) is not None:
            return None
        is_listed = self._settings.open_to_all or any(name == relay.name for relay in self._settings.listed)
        return None if is_listed or self._places.is_named(name) else outside_network(name, self._network.network)

    def _enter_partner(self, claim: SignedPost, partner: bytes, key: bytes, address: str) -> AdmittedRelay | PostAnswer:
        """Admit a partner's relay by its key, whatever its name, unless the partner is over its rate."""
        if refusal := refuse_claim(claim, self._domains, self._now_s()):
            return self._refuse(refusal, address)
        if self._border is None or (relay := self._border.relay(partner, key)) is None:
            return self._refuse(NO_PARTNER, address)
        if wait_s := self._border.request_wait_s(partner):
            self._border.rejected[partner, "rate"] += 1
            return PostAnswer(
                TOO_MANY, "your network sends more than --partner-rate: try again later", math.ceil(wait_s)
            )
        name = f"partner {self._border.partners.known[partner].name}"
        return AdmittedRelay(address, Caller(name, True, f"partner {partner.hex()}", partner=relay), claim, key)

    def _charge_partner(self, caller: Caller, size_bytes: int) -> None:
        if self._border is not None and caller.partner is not None:
            self._border.charge_request(caller.partner.partner, size_bytes)

    async def _enter_unsigned(self, address: str) -> AdmittedRelay | PostAnswer:
        admitted = admit_unsigned(address, await self._listed.named(address), self._settings.open_to_all)
        caller = admitted or Caller(address, False, address)
        refusal = self._too_fast(caller)
        if refusal is None and admitted is None and self._foreign is None and not await self._awaited.any():
            refusal = self._refuse_unlisted(address)
        if refusal is not None:
            return self._refuse(refusal, address)
        return AdmittedRelay(address, caller, answers_only=admitted is None)

    async def _refuse_unexpected(self, body: bytes, address: str) -> Refusal | None:
        """Reject an unknown relay's post unless it is an acceptable response. In doubt, the rejection is temporary."""
        is_awaited = await self._awaited.answered_by(body)
        if is_awaited:
            return None
        is_accepted = self._foreign is not None and await self._foreign.accepts(body)
        if is_accepted:
            return None
        return UNVERIFIED_RESPONSE if is_awaited is None or is_accepted is None else self._refuse_unlisted(address)

    def _refuse_unlisted(self, address: str) -> Refusal:
        """Reject an unsigned post. Never advise listing a proxy's address, which would admit everybody."""
        proxies = self._metrics.untrusted_proxies
        if self._settings.listed:
            proxies.note_rejection(address)
        return UNSIGNED_BEHIND_PROXY if address in proxies else unsigned(address)

    async def _refuse_signature(self, entrant: AdmittedRelay, body: bytes, purpose: bytes = POST) -> Refusal | None:
        """Verify another relay's signature of `body`; return a rejection if it is invalid, `None` if valid or absent.

        Before rejecting, fetch that relay's public key once more, in case it was rotated.
        """
        claim = entrant.claim
        if claim is None or claim.is_signed_by(entrant.key, body, purpose):
            return None
        if entrant.caller.partner is not None:
            return NO_PARTNER
        if self._network is not None and self._network.sender(claim.from_domain) is not None:
            return bad_signature(f"the signature was not made with the key of {claim.from_domain} in the directory")
        try:
            newer = await self._keys.newer_key(claim.from_domain, entrant.key, entrant.address)
        except KeyUnknown as error:
            return no_key(claim, str(error), error.final, error.after_s)
        if newer is not None and claim.is_signed_by(newer, body, purpose):
            return None
        return wrong_signature(claim)

    def _too_fast(self, caller: Caller, size_bytes: int = 0) -> Refusal | None:
        now = self._clock()
        if wait_s := self._bytes.spend(caller.budget, size_bytes, now):
            return too_fast(caller, "bytes", BYTES_PER_MINUTE, wait_s)
        if wait_s := self._rates.take(caller.budget, now):
            self._metrics.note_throttled("--federation-rate", wait_s, relay=caller.name)
        return too_fast(caller, "posts", self._settings.posts_per_minute, wait_s) if wait_s else None

    def _duplicate_response(self, seen: Seen) -> PostAnswer:
        self._metrics.repeats += 1
        if seen is Seen.STORED:
            return ACCEPTED
        if seen is Seen.REFUSED:
            return PostAnswer(_CONFLICT, "this post was already rejected")
        return PostAnswer(503, f"this post is being handled: try again in {BEGUN_RETRY_S} s", BEGUN_RETRY_S)

    def _refuse(self, refusal: Refusal, address: str) -> PostAnswer:
        self._metrics.refusals[refusal.reason] += 1
        now = self._clock()
        if self._warned_at is None or now - self._warned_at >= TOLD_S:
            self._warned_at = now
            event(_LOG, logging.WARNING, "a relay is refused", address=address, reason=refusal.text)
        else:
            event(_LOG, logging.DEBUG, "refused", address=address, reason=refusal.text)
        return answer_of(refusal)
