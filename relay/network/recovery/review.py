"""Decides which values of a directory are signed again, from this relay's notes and the operator's choices. No I/O.

That this relay wrote a value is not enough: it also writes for anyone with an invitation, even a forged one.
"""

import hashlib
from collections import defaultdict
from collections.abc import Container, Iterable, Mapping
from itertools import pairwise
from typing import NamedTuple

from relay.directory.arrivals import OWN, RECEIVED, UNKNOWN, Arrival, Arrivals
from relay.directory.history.records import KEPT
from relay.directory.invitation_terms import unseal
from relay.directory.relays import leaving_relays
from rmb_peer.protocol.directory.entry import Entry, Place
from rmb_peer.protocol.directory.facts import (
    INVITATIONS,
    PRIMARY_PLACE,
    Fact,
    Membership,
    Naming,
    Primary,
    Relay,
    Removal,
    Retirement,
    Site,
    Slot,
    Suspension,
    fact_of,
    is_void,
)
from rmb_peer.protocol.directory.partner_facts import Guest, Partner, PartnerKeys, PartnerRelay, Share
from rmb_peer.protocol.directory.state import Directory

ALL = "all"
EARLIER = "earlier"
RELAYS = "relays"
WORDS = frozenset({ALL, RECEIVED, UNKNOWN, EARLIER, RELAYS})
"""The choices that cover several changes or relays. `RECEIVED` includes `INDIRECT`, and `ALL` also `OWN`."""

INDIRECT = "indirect"
"""The origin of an own change that a holder of the former keys may have caused."""

_OF_SITES = (Site, Naming, Membership, Suspension, Removal)
_CHOSEN = (*_OF_SITES, Relay, Retirement, Partner, PartnerKeys, PartnerRelay, Share)


class Change(NamedTuple):
    """What the operator keeps or drops as a whole: one write of this relay, one rename, or one other value.

    Attributes:
        is_kept: `None` until the operator has chosen, if no default is safe.
        entries: each with the latest kept one before it, so that a forged value cannot disguise the next.
    """

    id: str
    at_us: int
    origin: str
    is_kept: bool | None
    entries: list[tuple[Entry, Entry | None]]

    @property
    def takes_rights(self) -> bool:
        """Whether dropping it would give rights back."""
        return any(_takes_rights(fact_of(entry)) for entry, _ in self.entries)


class Review:
    """The result for one set of choices.

    Attributes:
        changes: what the operator can choose from, oldest first.
        kept: the latest kept value of each place.
        uncertain: the places whose value at the given time has been thinned out of the notes.
        unlisted: the numbers of values from elsewhere that are not in `changes`, by whether they are kept.
        earlier: the values that were received before the given time. They are kept, but the time may be too late.
        relays: the other relays that remain after the changes, by the word that chooses them.
        retirements: of those among them that the operator does not keep.
        undecided: the words for which the operator must still choose. Until then, the result must not be signed.
    """

    def __init__(
        self, arrivals: Arrivals, since_us: int, choices: Mapping[str, bool], own_key: bytes, seed: bytes | None
    ) -> None:
        """`choices` says by id, relay or one of `WORDS` what is kept. `seed` decrypts the invitations."""
        self.changes: list[Change] = []
        self.unlisted = {True: 0, False: 0}
        self.earlier: list[Arrival] = []
        self._arrivals = arrivals
        self._places = arrivals.places
        self._own_key = own_key
        self._seed = seed
        self._trusted: set[Arrival] = set()
        self._invitations: defaultdict[str, list[Arrival]] = defaultdict(list)
        self._thinned_slots = [
            place
            for place, values in self._places.items()
            if place.channel == INVITATIONS and any(one.until_us < after.at_us for one, after in pairwise(values))
        ]
        later = []
        for one in sorted((one for values in self._places.values() for one in values), key=lambda one: one.at_us):
            if isinstance(fact := fact_of(one.entry), Slot) and seed and (terms := unseal(fact.sealed, seed)):
                self._invitations[terms.digest].append(one)
            is_earlier = one.at_us < since_us
            if one.origin == UNKNOWN:
                is_earlier = 0 < one.until_us <= since_us if one.at_us else arrivals.start_us <= since_us
            if is_earlier or (one.origin == OWN and one.entry.place.channel in KEPT):  # even if its change is dropped
                self._trusted.add(one)
                if one.origin == RECEIVED and isinstance(fact, (*_CHOSEN, Slot)):
                    self.earlier.append(one)
            else:
                later.append(one)
        for change_id, group in self._grouped(later).items():
            self._decide(change_id, group, choices)
        self.kept = {entry.place: entry for entry in map(self._kept, self._places) if entry and not is_void(entry)}
        held = (self._before(place, since_us) for place in self._places)
        gaps = (one.entry for one in held if one and 0 < one.until_us < since_us)
        self.uncertain = [one.place for one in gaps if isinstance(fact_of(one), _CHOSEN)]
        self.relays = self._other_relays()
        stays = {word: choices.get(word, choices.get(RELAYS)) for word in self.relays}
        self.retirements = [Retirement(relay.key) for word, relay in self.relays.items() if stays[word] is False]
        asked = (UNKNOWN if one.origin == UNKNOWN else one.id for one in self.changes if one.is_kept is None)
        self.undecided = [EARLIER] if self.earlier and not choices.get(EARLIER) else []
        self.undecided += [*dict.fromkeys(asked), *(word for word in stays if stays[word] is None)]

    def notes_for(self, entries: Iterable[Entry], final: Container[Place], now_us: int) -> Arrivals:
        """Return the notes of a new directory, with which a second run can drop what is kept now, except `final`."""
        # That run has no invitations, so it cannot find out which joins depend on a received one.
        strict = Review(self._arrivals, 1, {UNKNOWN: True}, self._own_key, self._seed)
        indirect = {(one.at_us, OWN): INDIRECT for one in strict.changes if one.origin == INDIRECT}
        places = {}
        for entry in entries:
            values: list[Arrival] = []
            for one in () if entry.place in final or entry.place.channel in KEPT else self._places[entry.place]:
                if one in self._trusted:
                    values.append(one._replace(origin=indirect.get((one.at_us, one.origin), one.origin)))
                elif values:
                    values[-1] = values[-1]._replace(until_us=one.until_us)
            last = values.pop() if values else Arrival(0, 0, OWN, entry)
            signed = last.entry._replace(value=entry.value, version=entry.version)
            places[entry.place] = [*values, last._replace(until_us=0, entry=signed)]
        return Arrivals(places, self._arrivals.start_us, now_us)

    def _other_relays(self) -> dict[str, Relay]:
        """A relay chooses its name, so its key stands for it if the name could mean something else."""
        directory = Directory(self.kept.values())
        others = [one for one in (*directory.relays.values(), *leaving_relays(directory)) if one.key != self._own_key]
        words = [*WORDS, *(one.id for one in self.changes), *(one.name.lower() for one in others)]
        return {one.name if words.count(one.name) == 1 else one.key.hex(): one for one in others}

    def _grouped(self, values: list[Arrival]) -> dict[str, list[Arrival]]:
        """Return the changes by id. A name from elsewhere belongs to the nearest entry of a site that moves it."""
        moves: defaultdict[tuple[str, Fact | None], list[Arrival]] = defaultdict(list)
        for one in values:
            if one.origin in (RECEIVED, UNKNOWN) and isinstance(site := fact_of(one.entry), Site):
                moves[one.origin, Naming(site.name or "", site.twin_id)].append(one)
                if (old := self._before(site.place, one.at_us)) and isinstance(former := fact_of(old.entry), Site):
                    moves[one.origin, Naming(former.name or "")].append(one)
        groups: defaultdict[str, list[Arrival]] = defaultdict(list)
        for one in values:
            sites = moves[one.origin, fact] if isinstance(fact := fact_of(one.entry), Naming) else []
            by_distance = {abs(site.at_us - one.at_us): site for site in sites} or {0: one}
            groups[_id_of(by_distance[min(by_distance)])].append(one)
        return groups

    def _decide(self, change_id: str, group: list[Arrival], choices: Mapping[str, bool]) -> None:
        at_us, _, origin, _ = group[0]
        facts = [fact for one in group if (fact := fact_of(one.entry)) is not None]
        slots = [fact.place for fact in facts if isinstance(fact, Slot)]
        if origin == OWN and any(self._is_indirect(fact, at_us, slots) for fact in facts):
            origin = INDIRECT
        shown = [(one.entry, self._kept(one.entry.place)) for one in group if isinstance(fact_of(one.entry), _CHOSEN)]
        is_kept: bool | None
        if origin == UNKNOWN:
            is_kept = choices.get(UNKNOWN) if shown else choices.get(UNKNOWN, True)
        elif origin == OWN:
            is_kept = not shown or choices.get(ALL, True)
        else:
            is_open = any(map(_takes_rights, facts)) or at_us < self._arrivals.replaced_us
            is_open = is_open or self._had_another_primary(at_us)  # then the genuine changes were received too
            is_kept = choices.get(RECEIVED, choices.get(ALL, None if is_open else False))
        if shown:
            self.changes.append(Change(change_id, at_us, origin, is_kept := choices.get(change_id, is_kept), shown))
        elif origin != OWN:
            self.unlisted[bool(is_kept)] += len(group)
        if is_kept:
            self._trusted.update(group)

    def _had_another_primary(self, at_us: int) -> bool:
        """Return whether another relay was the primary at a time, or has become it since: entries come in any order."""
        held = (fact_of(one.entry) for one in self._places.get(PRIMARY_PLACE, ()) if not 0 < one.until_us < at_us)
        return any(isinstance(fact, Primary) and fact.relay != self._own_key for fact in held)

    def _was_invited(self, digest: str, at_us: int) -> bool:
        """Return whether an invitation was open at a time, and no dropped value can have stated its terms."""
        stated = [one for one in self._invitations[digest] if one.at_us < at_us]
        for place in self._thinned_slots:
            is_gap = (before := self._before(place, at_us)) and 0 < before.until_us < at_us
            if is_gap and any(one.origin == RECEIVED and one not in self._trusted for one in self._places[place]):
                return False
        return self._trusted.issuperset(stated) and any(not 0 < one.until_us < at_us for one in stated)

    def _is_indirect(self, fact: Fact, at_us: int, slots: list[Place]) -> bool:
        """Return whether an own fact builds on a dropped value. `slots` are the invitations that its write used up."""
        match fact:
            case Site() if self._before(fact.place, at_us) is None:
                is_judged = at_us < self._arrivals.replaced_us  # by `notes_for`
                return bool(fact.invitation) and not (is_judged or self._was_invited(fact.invitation, at_us))
            case Site():
                earlier = (fact_of(one.entry) for one in self._places[fact.place] if one in self._trusted)
                return not any(isinstance(one, Site) and one.account == fact.account for one in earlier)
            case Relay() | Partner(is_active=True) if slots:
                return any(self._was_dropped(place, at_us) for place in slots)
            case Relay():  # a move needs only the relay's key. The real relay asks for its address again
                is_move = fact.key != self._own_key and self._before(fact.place, at_us) is not None
                return is_move or self._was_dropped(fact.place, at_us)
            case Partner(key, _, invitation, is_active=True):
                return (ended := self._dropped_ending(key, at_us)) is not None and ended.invitation == invitation
            case Share(key, is_shared=False) | Guest(key, is_shared=False) if self._dropped_ending(key, at_us):
                return True
            case PartnerKeys(key) | PartnerRelay(key) | Guest(key) | Partner(key, may_resume=True):
                return self._was_dropped(PartnerKeys(key, None, 0, None).place, at_us)
        return False

    def _dropped_ending(self, key: bytes, at_us: int) -> Partner | None:
        before = self._before(Partner(key, "", "").place, at_us)
        partner = None if before is None or before in self._trusted else fact_of(before.entry)
        return partner if isinstance(partner, Partner) and not partner.is_active else None

    def _kept(self, place: Place) -> Entry | None:
        return next((one.entry for one in reversed(self._places[place]) if one in self._trusted), None)

    def _before(self, place: Place, at_us: int) -> Arrival | None:
        return next((one for one in reversed(self._places.get(place, ())) if one.at_us < at_us), None)

    def _was_dropped(self, place: Place, at_us: int) -> bool:
        """Return whether the value that a place had just before a time is dropped, or missing from the notes."""
        before = self._before(place, at_us)
        return before is not None and (before not in self._trusted or 0 < before.until_us < at_us)


def _takes_rights(fact: Fact | None) -> bool:
    match fact:
        case Removal() | Retirement() | Suspension(is_suspended=True) | Membership(is_member=False):
            return True
        case Share(is_shared=False) | Partner(is_active=False) | PartnerRelay(is_retired=True):
            return True
    return isinstance(fact, PartnerKeys) and fact.generation > 0


def _id_of(one: Arrival) -> str:
    text = "" if one.origin in (OWN, INDIRECT) else f"{one.entry.place} {one.entry.value}"
    return hashlib.blake2s(f"{one.at_us} {text}".encode(), digest_size=5).hexdigest()
