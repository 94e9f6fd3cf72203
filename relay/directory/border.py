"""What may cross between this network and its partners, by which relays, and at what rate (spec directory 6).

A *guest* is a partner's site. Only the own directory decides where its envelopes go, never the guest's record.
"""

import time
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from typing import Literal

from relay.directory.live import LiveDirectory
from relay.directory.partner_addresses import PartnerAddress
from relay.directory.partner_rate import NEAR_S, PARTNER_RATE, cost_of, is_at_limit
from relay.directory.relays import NetworkRelays
from relay.directory.sent_requests import SentRequests
from relay.routing_rules import Refusal
from relay.store.client import Store
from relay.throttling import Throttling
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import Removal, Suspension, fact_of
from rmb_peer.protocol.directory.partner_facts import Export, Guest, Partner, PartnerRelay
from rmb_peer.protocol.large_envelope import source_twin
from rmb_peer.protocol.link.outcomes import Allowance
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.cached import NotCached
from rmb_peer.registry.lookup import RefreshingLookup
from rmb_peer.runtime.token_bucket import Bucket, Rate

FORBIDDEN = 403

NOT_SHARED = Refusal(
    "not_shared",
    "the source or the destination is not shared between the two networks: ask the other network's operator",
    FORBIDDEN,
)
"""The rejection for another network. It is the same whether or not the ids exist here."""

OLD_PROGRAM = Refusal(
    "old_program",
    "the destination runs a program that takes no messages from partners: ask its operator to upgrade it and to give "
    "it a `network:` registry",
    FORBIDDEN,
)

BURST_S = 2
"""A partner that has been quiet may send this many seconds' worth of its rate at once."""

MESSAGES_PER_REQUEST = 20
"""What an HTTP request counts against its partner's rate: about what it costs, compared with an envelope on a link."""

Direction = Literal["in", "out"]

_THROTTLED = {
    "in": "this relay throttles a partner: raise the setting if it needs more",
    "out": "a partner throttles this relay: send less, or ask its operator to raise the setting",
}
_STATED_MAX = 2**32 - 1
_SUFFIX = ".partner.invalid"  # RFC 6761, 6.4: never a real host


def outbox_name(relay: PartnerRelay) -> str:
    """Return the name of the outbox for a partner's relay.

    It is made of keys, so it survives a move, and a partner cannot take the name of anybody else's relay.
    """
    return f"{relay.key[:4].hex()}.{outbox_suffix(relay.partner)}"


def outbox_suffix(partner: bytes) -> str:
    """Return how the names of all outboxes for a partner end."""
    return partner[:8].hex() + _SUFFIX


class Border:
    """One relay process's view of the border.

    Attributes:
        network_key: the own network's public key.
        partners: the facts about partners.
        guests: the sites that partners share or have shared.
        rejected: envelopes and posts that did not cross, by the partner's key and a fixed reason.
        listeners: called when a partner's relay has changed, or less may cross than before.
        sent: the requests that went to each partner.
        throttled: the rates of the limits that were reached since the monitor last emptied this.
    """

    def __init__(self, live: LiveDirectory, own_relays: NetworkRelays, redis: Store, per_s: int) -> None:
        """Follow `live`, and let each partner send `per_s` envelopes a second to this process."""
        self.network_key = live.network.key
        self.partners = live.directory.partners
        self.guests = self.partners.guests
        self.rejected: Counter[tuple[bytes, str]] = Counter()
        self.listeners: list[Callable[[], None]] = []
        self.sent = SentRequests(redis)
        self._throttling: defaultdict[tuple[bytes, Direction], Throttling] = defaultdict(Throttling)
        self.throttled: dict[tuple[bytes, Direction], int] = {}
        self._own_relays = own_relays
        self._rate = Rate(per_s, BURST_S * per_s)
        self._buckets: dict[bytes, Bucket] = {}
        self._by_outbox: dict[str, PartnerRelay] = {}
        self._twins: dict[int, Twin] = {}
        live.listeners.append(self._update)
        self._update(())

    def _update(self, entries: Sequence[Entry]) -> None:
        relays = (relay for of_one in self.partners.relays.values() for relay in of_one.values())
        current = {outbox_name(relay): relay for relay in relays if self.relay(relay.partner, relay.key)}
        if current.keys() != self._by_outbox.keys():
            self._twins.clear()
        self._by_outbox = current
        if self.partners.known and any(map(_may_withdraw, entries)):
            self._twins.clear()
            for listener in tuple(self.listeners):
                listener()

    # --- relays -------------------------------------------------------------------------------------------------------

    def relay(self, partner: bytes, key: bytes) -> PartnerRelay | None:
        """Return a partner's relay, unless it is retired or the partnership has ended."""
        relay = self.partners.relays.get(partner, {}).get(key)
        return relay if relay is not None and not relay.is_retired and self.partners.is_active(partner) else None

    def is_own_relay(self, name: str) -> bool:
        """Return whether a relay of the own network has or had a name."""
        return self._own_relays.sender(name) is not None

    def is_outbox(self, name: str) -> bool:
        """Return whether a name has the form of `outbox_name`."""
        return name.endswith(_SUFFIX)

    def relay_of(self, outbox: str) -> PartnerRelay | None:
        """Return the relay that an outbox is for, like `relay`."""
        return self._by_outbox.get(outbox)

    def address_of(self, relay: PartnerRelay) -> PartnerAddress:
        """Return the address policy for a partner's relay."""
        return PartnerAddress(relay, self.partners.known[relay.partner].is_private)

    def route(self, twin_id: int) -> Twin:
        """Return a record that routes a guest's envelopes to the outboxes for its partner's relays."""
        if (twin := self._twins.get(twin_id)) is None:
            guest = self.guests[twin_id]
            names = frozenset(name for name, relay in self._by_outbox.items() if relay.partner == guest.partner)
            twin = self._twins[twin_id] = Twin(twin_id, guest.account, names, None)
        return twin

    # --- envelopes ----------------------------------------------------------------------------------------------------

    def refuse_outbound(self, envelope: Envelope) -> Refusal | None:
        """Return and count the rejection of an own site's envelope for a guest, unless it may cross."""
        guest = envelope.destination.twin
        why = self.partners.why_not(envelope.source.twin, guest)
        if why is None and not self.route(guest).relays:
            why = f"no relay of {self.partners.label(guest)} is known: see `rmb-relay partner list`"
        if why is None:
            return None
        self.count(guest, "outbound")
        return Refusal(NOT_SHARED.reason, why, FORBIDDEN)

    def refuse_inbound(self, envelope: Envelope, knows_partners: bool = True) -> Refusal | None:
        """Return the rejection of a guest's envelope, unless it may reach a session that `knows_partners` or not."""
        if not self.partners.may_cross(envelope.destination.twin, envelope.source.twin):
            return NOT_SHARED
        return None if knows_partners else OLD_PROGRAM

    def refuse_queued(self, envelope: Envelope, outbox: str) -> Refusal | None:
        """Return the rejection of an envelope that may not, or no longer, leave by this outbox."""
        source = envelope.source.twin
        if (guest := self.guests.get(envelope.destination.twin)) is None:
            if source in self.guests:
                return self.refuse_inbound(envelope) if self.is_own_relay(outbox) else NOT_SHARED
            return NOT_SHARED if self.is_outbox(outbox) else None
        if not outbox.endswith(outbox_suffix(guest.partner)):
            return NOT_SHARED
        if source == 0 and self.partners.is_active(guest.partner):  # this network's error about the guest's request
            return None
        why = self.partners.why_not(source, guest.twin_id)
        return None if why is None else Refusal(NOT_SHARED.reason, why, FORBIDDEN)

    def count(self, twin_id: int, reason: str) -> None:
        """Count a rejection for the partner of a twin, if that is a guest."""
        if (guest := self.guests.get(twin_id)) is not None:
            self.rejected[guest.partner, reason] += 1

    # --- quotas -------------------------------------------------------------------------------------------------------

    def bucket(self, partner: bytes) -> Bucket:
        """Return the rate limit that all links and posts of a partner share."""
        if partner not in self._buckets:
            self._buckets[partner] = Bucket(self._rate)
        return self._buckets[partner]

    def charge_request(self, partner: bytes, size_bytes: int) -> None:
        """Count an authenticated post, or the opening of a link, against a partner's rate."""
        self.bucket(partner).spend(cost_of(MESSAGES_PER_REQUEST, size_bytes), time.monotonic())
        self.note_allowance(partner, "in", self.allowance(partner))

    def request_wait_s(self, partner: bytes) -> float:
        """Return the seconds until a partner may post or open a link. The small debt of a busy link is no obstacle."""
        return self.bucket(partner).wait_s(-self._rate.per_s * NEAR_S, time.monotonic())

    def allowance(self, partner: bytes) -> Allowance:
        """Return the state of a partner's rate limit."""
        (bucket := self.bucket(partner)).refill(time.monotonic())
        return Allowance(*(int(min(max(one, 0), _STATED_MAX)) for one in (self._rate.per_s, bucket.tokens)))

    def note_allowance(self, partner: bytes, direction: Direction, allowance: Allowance) -> None:
        """Record the state of this relay's limit ("in") or of the partner's ("out"), after traffic has used it."""
        if not is_at_limit(allowance):
            return
        now_s = time.monotonic()
        name = self.partners.known[partner].name
        pause_s = self.bucket(partner).wait_s(0, now_s) if direction == "in" else 0.0
        fields = {"partner": name, "setting": PARTNER_RATE, "per_s": allowance.per_s}
        if self._throttling[partner, direction].note(now_s, pause_s, _THROTTLED[direction], **fields):
            self.throttled[partner, direction] = allowance.per_s

    def payer(self, data: bytes) -> str | None:
        """Return the storage quota that all guests of a partner share, if the envelope is from one."""
        guest = self.guests.get(source_twin(data) or 0) if self.guests else None
        return None if guest is None else f"p{guest.partner[:8].hex()}"


def _may_withdraw(entry: Entry) -> bool:
    fact = fact_of(entry)
    if isinstance(fact, Export | Guest):
        return not fact.is_shared or fact.slot is not None
    return isinstance(fact, Partner | PartnerRelay | Removal | Suspension)


class BorderLookup:
    """A twin lookup for routing, which also finds guests. Sign-in must not use it."""

    def __init__(self, lookup: RefreshingLookup, border: Border) -> None:
        self._lookup = lookup
        self._guests = border.guests
        self._route = border.route

    def peek(self, twin_id: int) -> Twin | NotCached | None:
        """See `TwinLookup.peek`."""
        return self._route(twin_id) if twin_id in self._guests else self._lookup.peek(twin_id)

    async def get(self, twin_id: int) -> Twin | None:
        """See `TwinLookup.get`."""
        return self._route(twin_id) if twin_id in self._guests else await self._lookup.get(twin_id)

    async def refresh(self, twin_id: int) -> Twin | None:
        """See `RefreshingLookup.refresh`."""
        return self._route(twin_id) if twin_id in self._guests else await self._lookup.refresh(twin_id)
