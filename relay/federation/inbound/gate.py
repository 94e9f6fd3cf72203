"""Checks posts and links of other relays: which relay is it, does it send too fast, did this post come before.

The rules are in `admission.py`. Everything that can be checked before the body is, so that strangers cannot make this
relay read what it will not take.
"""

import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from relay.federation.expected_responses import AwaitedAnswers
from relay.federation.inbound.admission import (
    ACCEPTED,
    Caller,
    PostAnswer,
    admit_signed,
    admit_unsigned,
    answer_of,
    bad_signature,
    no_key,
    refuse_claim,
    too_fast,
    unsigned,
    wrong_signature,
)
from relay.federation.inbound.listed import ListedRelays
from relay.federation.inbound.repeats import MarksFailed, Repeats, Seen, post_of
from relay.federation.inbound.settings import InboundSettings
from relay.federation.link_signature import parse_nonce
from relay.federation.peers import KeyUnknown, RelayKeys
from relay.federation.signature import LINK, POST, BadPostSignature, SignedPost, parse_header
from relay.limits.address_rates import AddressRates
from relay.limits.client_address import read_address
from relay.monitoring.metrics import Metrics
from relay.routing_rules import Refusal
from rmb_peer.runtime.former_names import keep_former_names
from rmb_peer.runtime.logs import event, get_logger

keep_former_names(__name__)

CALLERS_MAX = 10_000
"""Relays and addresses whose rate is remembered. The one seen longest ago is forgotten first."""

BYTES_PER_MINUTE = 4 * 1024**3
"""Of one relay: half of what one twin may send by default, and what a line of 500 Mbit/s carries."""

TOLD_S = 60.0
"""Refusals are logged this often at most, so that strangers cannot fill the log."""

BEGUN_RETRY_S = 1
"""When to repeat a post that is being handled already."""

_CONFLICT = 409  # RFC 9110, 15.5.10
_FAILED = 500
_LOG = get_logger("relay.federation")


@dataclass(frozen=True, slots=True)
class AdmittedRelay:
    """A relay whose post may be read.

    Attributes:
        address: where the post comes from.
        caller: the relay; with a claim, only if the signature holds.
        claim: the signature, if there is one.
        key: that the signature must be made with.
        answers_only: it may post nothing but answers to requests that this relay has posted there.
    """

    address: str
    caller: Caller
    claim: SignedPost | None = None
    key: bytes = b""
    answers_only: bool = False


class PostGate:
    """Decides on all posts and links of other relays."""

    def __init__(
        self,
        settings: InboundSettings,
        *,
        domains: frozenset[str],
        keys: RelayKeys,
        listed: ListedRelays,
        repeats: Repeats,
        awaited: AwaitedAnswers,
        metrics: Metrics,
        now_s: Callable[[], float],
        clock: Callable[[], float],
    ) -> None:
        """Set up.

        Args:
            settings: the operator's.
            domains: the names of this relay, normalised.
            keys: of other relays.
            listed: recognises relays that cannot sign.
            repeats: recognises posts that came before.
            awaited: knows which answers may come without a signature.
            metrics: counts refusals.
            now_s: Unix seconds.
            clock: seconds of a monotonic clock.
        """
        self._settings = settings
        self._domains = domains
        self._keys = keys
        self._listed = listed
        self._repeats = repeats
        self._awaited = awaited
        self._metrics = metrics
        self._now_s = now_s
        self._clock = clock
        self._rates = AddressRates(settings.posts_per_minute, CALLERS_MAX)
        self._bytes = AddressRates(BYTES_PER_MINUTE, CALLERS_MAX)
        self._told_at: float | None = None

    async def enter(self, authorization: str | None, address: str) -> AdmittedRelay | PostAnswer:
        """Decide whether a post may be read.

        Args:
            authorization: the header, if there is one.
            address: where the post comes from, as far as it can be trusted.

        Returns:
            the relay, else the answer.
        """
        address = str(read_address(address) or address)
        try:
            claim = parse_header(authorization)
        except BadPostSignature as error:
            return self._refuse(bad_signature(str(error)), address)
        if claim is None:
            return await self._enter_unsigned(address)
        refusal = refuse_claim(claim, self._domains, self._now_s())
        if refusal is not None:
            return self._refuse(refusal, address)
        try:
            key = await self._keys.key(claim.from_domain, address)
        except KeyUnknown as error:
            return self._refuse(no_key(claim, str(error), error.final, error.after_s), address)
        return AdmittedRelay(address, admit_signed(claim), claim, key)

    async def accept(
        self, entrant: AdmittedRelay, body: bytes, handle: Callable[[bytes], Awaitable[PostAnswer]]
    ) -> PostAnswer:
        """Check the signature over a body, and have the envelope handled.

        Args:
            entrant: from `enter`.
            body: all of it.
            handle: stores or refuses an envelope: 202; 4xx when it will never be taken; 5xx when it may be later.
        """
        caller = entrant.caller
        refusal = await self._refuse_signature(entrant, body)
        if refusal is None and entrant.claim is not None:  # only now is the budget its own
            refusal = self._too_fast(caller, len(body))
        elif refusal is None:  # it was counted before it was read
            self._bytes.charge(caller.budget, len(body), self._clock())
        if refusal is None and entrant.answers_only and not await self._awaited.answered_by(body):
            refusal = unsigned(entrant.address)
        if refusal is not None:
            return self._refuse(refusal, entrant.address)
        post = post_of(caller.budget, body, entrant.claim.signature if entrant.claim else b"")
        try:
            seen = await self._repeats.begin(post)
        except MarksFailed as error:
            return PostAnswer(_FAILED, f"switch error: {error}")
        if seen is not Seen.NEW:
            return self._repeated(seen)
        answer = await handle(body)
        if answer == ACCEPTED:
            await self._repeats.stored(post)
        elif answer.status < 500:
            await self._repeats.refused(post)
        else:
            await self._repeats.failed(post)
        return answer

    async def open_link(self, authorization: str | None, nonce: str | None, address: str) -> Caller | PostAnswer:
        """Decide whether another relay may open a lasting link; only one that signs may.

        Args:
            authorization, nonce: the headers, see `link_signature`.
            address: where the upgrade comes from, as far as it can be trusted.

        Returns:
            the relay, else the answer.
        """
        entrant = await self.enter(authorization, address)
        if isinstance(entrant, PostAnswer):
            return entrant
        assert entrant.claim is not None  # an upgrade without one is a client's
        try:
            signed = parse_nonce(nonce)
        except BadPostSignature as error:
            return self._refuse(bad_signature(str(error)), address)
        if refusal := await self._refuse_signature(entrant, signed, LINK):
            return self._refuse(refusal, address)
        proof = post_of(entrant.caller.budget, LINK + signed, entrant.claim.signature)
        try:
            seen = await self._repeats.begin(proof)
        except MarksFailed as error:
            return PostAnswer(_FAILED, f"switch error: {error}")
        if seen is not Seen.NEW:
            self._metrics.repeats += 1
            return PostAnswer(_CONFLICT, "this very signature has opened a link before")
        await self._repeats.refused(proof)  # it is used up
        return entrant.caller

    def refuse_rate(self, caller: Caller, size_bytes: int = 0) -> Refusal | None:
        """Count an envelope on a link like a post. Returns the refusal when the relay sends too fast."""
        return self._too_fast(caller, size_bytes)

    async def _enter_unsigned(self, address: str) -> AdmittedRelay | PostAnswer:
        admitted = admit_unsigned(address, await self._listed.named(address), self._settings.open_to_all)
        caller = admitted or Caller(address, False, address)
        refusal = self._too_fast(caller)
        if refusal is None and admitted is None and not await self._awaited.any():
            refusal = unsigned(address)
        if refusal is not None:
            return self._refuse(refusal, address)
        return AdmittedRelay(address, caller, answers_only=admitted is None)

    async def _refuse_signature(self, entrant: AdmittedRelay, body: bytes, purpose: bytes = POST) -> Refusal | None:
        """Check the signature. One that fails may have been made with a new key, so the key is fetched once more."""
        claim = entrant.claim
        if claim is None or claim.is_signed_by(entrant.key, body, purpose):
            return None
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
        wait_s = self._rates.take(caller.budget, now)
        return too_fast(caller, "posts", self._settings.posts_per_minute, wait_s) if wait_s else None

    def _repeated(self, seen: Seen) -> PostAnswer:
        self._metrics.repeats += 1
        if seen is Seen.STORED:
            return ACCEPTED
        if seen is Seen.REFUSED:
            return PostAnswer(_CONFLICT, "this very post was refused before")
        return PostAnswer(503, f"this post is being handled: try again in {BEGUN_RETRY_S} s", BEGUN_RETRY_S)

    def _refuse(self, refusal: Refusal, address: str) -> PostAnswer:
        self._metrics.refusals[refusal.reason] += 1
        now = self._clock()
        if self._told_at is None or now - self._told_at >= TOLD_S:
            self._told_at = now
            event(_LOG, logging.WARNING, "a relay is refused", address=address, reason=refusal.text)
        else:
            event(_LOG, logging.DEBUG, "refused", address=address, reason=refusal.text)
        return answer_of(refusal)
