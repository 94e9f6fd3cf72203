"""The partners in a copy of a directory, and the one rule for what may cross between two networks."""

from collections import defaultdict
from collections.abc import Callable
from collections.abc import Set as AbstractSet
from typing import Generic, TypeVar

from rmb_peer.protocol.directory.keys import NetworkKeys
from rmb_peer.protocol.directory.partner_facts import (
    SHARED_MAX,
    Export,
    Guest,
    Partner,
    PartnerFact,
    PartnerKeys,
    PartnerRelay,
    Share,
)

DISPLACED_MAX = 5 * SHARED_MAX
"""How many guests of a partner a running program remembers after they have lost their slots.

What it still holds of such a site must not pass for that of an own site.
"""

_NO_RECORD = 2**64
"""A `Guest.record` that makes every cached record outdated."""

S = TypeVar("S", bound=Export | Guest)


class SitePlaces(Generic[S]):
    """The exports for one partner, or all guests. A site has several places while its former slot is outdated.

    Attributes:
        chosen: the fact that counts for each site, whatever the order in which its facts arrived.
        slots: the fact in each slot, by partner and number; the one that changed last is last.
    """

    def __init__(self) -> None:
        self.chosen: dict[int, S] = {}
        self.slots: dict[tuple[bytes, int], S] = {}
        self._own_places: dict[int, S] = {}
        self._slots_of: dict[int, set[tuple[bytes, int]]] = {}

    def facts(self) -> list[S]:
        """Return the fact of each place."""
        return [*self._own_places.values(), *self.slots.values()]

    def at(self, fact: S) -> S | None:
        """Return what is at the place of a fact."""
        return self._own_places.get(fact.twin_id) if fact.slot is None else self.slots.get((fact.partner, fact.slot))

    def displaced_by(self, fact: S) -> S | None:
        """Return what is at the place of a fact, if that is about another site."""
        before = self.at(fact)
        return None if before is None or before.twin_id == fact.twin_id else before

    def put(self, fact: S) -> None:
        """Replace what is at the place of a fact."""
        if fact.slot is None:
            self._own_places[fact.twin_id] = fact
        else:
            if (before := self.slots.pop(slot := (fact.partner, fact.slot), None)) is not None:
                self._slots_of[before.twin_id].remove(slot)
                self._choose(before.twin_id)
            self.slots[slot] = fact
            self._slots_of.setdefault(fact.twin_id, set()).add(slot)
        self._choose(fact.twin_id)

    def _choose(self, twin_id: int) -> None:
        if not (found := [self.slots[slot] for slot in sorted(self._slots_of.get(twin_id, ()))]):
            self._slots_of.pop(twin_id, None)
        if twin_id in self._own_places:
            found.insert(0, self._own_places[twin_id])
        if found:
            self.chosen[twin_id] = max(found, key=lambda one: (one.is_shared, one.is_suspended))
        else:
            del self.chosen[twin_id]


class Partners:
    """An index of the facts about partners, by each partner's key. Only `Directory` changes it.

    Attributes:
        known: all partners, including those whose partnership has ended.
        guests: the sites that partners share or have shared, by twin id. Such an id is never that of an own site.
        relays, shares, exports: the facts about each partner, including those that have been withdrawn.
        export_places, guest_places: the facts behind `exports` and `guests`.
    """

    def __init__(self, is_excluded: Callable[[int], bool]) -> None:
        """`is_excluded` returns whether an own site is removed or suspended."""
        self.known: dict[bytes, Partner] = {}
        self.guests: dict[int, Guest] = {}
        self.relays: dict[bytes, dict[bytes, PartnerRelay]] = {}
        self.shares: dict[bytes, dict[int | str, Share]] = {}
        self.exports: dict[bytes, dict[int, Export]] = {}
        self.export_places: defaultdict[bytes, SitePlaces[Export]] = defaultdict(SitePlaces)
        self.guest_places: SitePlaces[Guest] = SitePlaces()
        self._displaced: defaultdict[bytes, dict[int, None]] = defaultdict(dict)
        self.is_excluded = is_excluded
        self._shared_by: defaultdict[bytes, set[int]] = defaultdict(set)
        self._named: defaultdict[tuple[bytes, str | None], set[int]] = defaultdict(set)
        self._formerly: dict[tuple[bytes, str], int] = {}
        self._by_name: dict[str, Partner] = {}
        self._keys: dict[bytes, NetworkKeys] = {}

    def clear(self) -> None:
        """See `Directory.clear`."""
        self.guest_places = SitePlaces()
        shown = (self.known, self.guests, self.relays, self.shares, self.exports, self.export_places)
        for index in (*shown, self._displaced, self._shared_by, self._named, self._formerly, self._by_name, self._keys):
            index.clear()

    def index(self, fact: PartnerFact) -> None:
        """Take note of a fact that has replaced the earlier one for its place."""
        match fact:
            case Partner():
                self.known[fact.key] = fact
                ordered = sorted(self.known.values(), key=lambda one: (one.is_active, one.key))
                self._by_name = {one.name: one for one in ordered}
            case PartnerKeys():
                self._keys[fact.partner] = NetworkKeys(*fact[:4])
            case PartnerRelay():
                self.relays.setdefault(fact.partner, {})[fact.key] = fact
            case Share():
                self.shares.setdefault(fact.partner, {})[fact.what] = fact
            case Export():
                places = self.export_places[fact.partner]
                places.put(fact)
                self.exports[fact.partner] = places.chosen
            case Guest():
                displaced = self.guest_places.displaced_by(fact)
                self.guest_places.put(fact)
                if displaced is not None:
                    self.displace(displaced)
                self._index_guest(self.guest_places.chosen[fact.twin_id])

    def withdrawal_by(self, fact: object) -> Export | Guest | None:
        """Return the withdrawal that a fact implies if it passes a slot to another site. Call this before `index`."""
        before: Export | Guest | None = None
        if isinstance(fact, Guest):
            before = self.guest_places.displaced_by(fact)
        elif isinstance(fact, Export) and fact.partner in self.export_places:
            before = self.export_places[fact.partner].displaced_by(fact)
        return None if before is None else before._replace(is_shared=False, is_suspended=False)

    def displace(self, guest: Guest) -> None:
        """Remember a guest that has lost its entry as one that is not shared, unless it has another entry."""
        elsewhere = self.guest_places.chosen.get(guest.twin_id)
        self._index_guest(
            elsewhere or guest._replace(record=_NO_RECORD, is_shared=False, is_suspended=False, former=None)
        )
        if elsewhere is None:
            (displaced := self._displaced[guest.partner])[guest.twin_id] = None
            if len(displaced) > DISPLACED_MAX:
                self._forget_guest(next(iter(displaced)))

    def _forget_guest(self, twin_id: int) -> None:
        if (before := self.guests.pop(twin_id, None)) is not None:
            self._displaced[before.partner].pop(twin_id, None)
            self._shared_by[before.partner].discard(twin_id)
            self._named[before.partner, before.name].discard(twin_id)
            if not self._named[before.partner, before.name]:
                del self._named[before.partner, before.name]
            for name in before.former or ():
                if self._formerly.get((before.partner, name)) == twin_id:
                    del self._formerly[before.partner, name]

    def _index_guest(self, guest: Guest) -> None:
        self._forget_guest(guest.twin_id)
        self._formerly |= {(guest.partner, name): guest.twin_id for name in guest.former or ()}
        self.guests[guest.twin_id] = guest
        self._named[guest.partner, guest.name].add(guest.twin_id)
        if guest.is_shared:
            self._shared_by[guest.partner].add(guest.twin_id)

    def is_active(self, key: bytes) -> bool:
        """Return whether the network with this key is a partner now."""
        return (partner := self.known.get(key)) is not None and partner.is_active

    def keys_of(self, key: bytes) -> NetworkKeys:
        """Return the keys that verify a partner's entries."""
        return self._keys.get(key) or NetworkKeys(key)

    def guest_facts(self, key: bytes) -> list[Guest]:
        """Return the fact of each place that a partner's sites have."""
        return [one for one in self.guest_places.facts() if one.partner == key]

    def named(self, name: str) -> Partner | None:
        """Return the partner that has a name; a former partner only if no present one has it."""
        return self._by_name.get(name)

    def shared_by(self, key: bytes) -> AbstractSet[int]:
        """Return a live view of the ids of the sites that a partner shares now."""
        return self._shared_by[key] if self.is_active(key) else frozenset()

    def is_exported(self, twin_id: int, key: bytes) -> bool:
        """Return whether an own site is shared with a partner now."""
        export = self.exports.get(key, {}).get(twin_id)
        return export is not None and export.is_shared and self.is_active(key) and not self.is_excluded(twin_id)

    def may_cross(self, own: int, guest: int) -> bool:
        """Return whether an own site and a partner's site may exchange messages, in either direction."""
        return self.why_not(own, guest) is None

    def why_not(self, own: int, guest: int) -> str | None:
        """Return why an own site and a partner's site may not exchange messages, for the own network's users."""
        if (site := self.guests.get(guest)) is None or (partner := self.known.get(site.partner)) is None:
            return f"twin {guest} is not a site of a partner"
        if not partner.is_active:
            return f"the partnership with {partner.name} has ended"
        if not site.is_shared:
            return f"{partner.name} no longer shares {self.label(guest)}: ask its operator"
        if own in self.guests or not self.is_exported(own, partner.key):
            advice = f"ask this network's operator to run `rmb-relay partner share {partner.name} {own}`"
            return f"site {own} is not shared with {partner.name}: {advice}"
        return None

    def holder(self, full_name: str) -> Guest | None:
        """Return the site that a name such as `warehouse@acme` stands for; one that is shared now comes first."""
        name, _, network = full_name.partition("@")
        ids = self._named.get((partner.key, name), ()) if (partner := self.named(network)) else ()
        claims = (self.guests[twin_id] for twin_id in ids)
        return max(claims, key=lambda one: (one.is_shared, one.stated, one.twin_id), default=None)

    def renamed_from(self, full_name: str) -> Guest | None:
        """Return the site that had a full name before it was renamed, unless a shared site has that name now."""
        name, _, network = full_name.partition("@")
        if (partner := self.named(network)) is None or (twin_id := self._formerly.get((partner.key, name))) is None:
            return None
        return None if (holder := self.holder(full_name)) and holder.is_shared else self.guests.get(twin_id)

    def has_lost(self, twin_id: int, full_name: str) -> bool:
        """Return whether a name is known to be neither the present nor a former one of a present partner's site."""
        if (guest := self.guests.get(twin_id)) is None or guest.former is None or not self.is_active(guest.partner):
            return False
        return full_name.partition("@")[0] not in (guest.name, *guest.former)

    def full_name(self, twin_id: int) -> str | None:
        """Return a name such as `warehouse@acme`; `None` unless this is a partner's site that holds a name."""
        guest = self.guests.get(twin_id)
        if guest is None or guest.name is None or (partner := self.known.get(guest.partner)) is None:
            return None
        name = f"{guest.name}@{partner.name}"
        return name if self.holder(name) == guest else None

    def label(self, twin_id: int) -> str:
        """Return the full name of a partner's site, or else its id in place of the name, as in `7@acme`."""
        partner = self.known.get(guest.partner) if (guest := self.guests.get(twin_id)) else None
        return self.full_name(twin_id) or f"{twin_id}@{partner.name if partner else 'unknown'}"
