"""A copy of a directory, or of some of its channels, and the rule by which it merges entries (spec directory 3).

Merging is commutative, associative and idempotent: copies that have seen the same entries are equal.
"""

from collections import defaultdict
from collections.abc import Iterable
from collections.abc import Set as AbstractSet

from rmb_peer.protocol.directory.entry import BEFORE_ALL, DIGEST_MODULUS, Entry, Place
from rmb_peer.protocol.directory.facts import (
    EVERY_RELAY,
    Fact,
    Membership,
    Naming,
    Primary,
    Relay,
    Removal,
    Retirement,
    Site,
    Suspension,
    fact_of,
    is_void,
    site_place,
    wins,
)
from rmb_peer.protocol.directory.partner_facts import Export, Guest, Partner, PartnerKeys, PartnerRelay, Share
from rmb_peer.protocol.directory.partners import Partners


class Directory:
    """The entries that one party holds, with indexes. Only this class changes its attributes.

    Attributes:
        latest: the greatest version among the entries that are not void.
        relays: the relays that have not been retired, by key.
        removed: the removed sites, by twin id.
        suspended: the ids of the suspended sites.
        namings: the holder of each name that has changed.
        partners: the other networks, and the sites that are shared with and by them.
    """

    def __init__(self, entries: Iterable[Entry] = ()) -> None:
        """Create a copy from verified entries."""
        self.latest = BEFORE_ALL
        self.primary: Primary | None = None
        self.relays: dict[bytes, Relay] = {}
        self.retired: set[bytes] = set()
        self.removed: dict[int, Removal] = {}
        self.suspended: set[int] = set()
        self.namings: dict[str, int | None] = {}
        self.partners = Partners(self.is_excluded)
        self._channels: defaultdict[str, dict[str, Entry]] = defaultdict(dict)
        self._digests: defaultdict[str, int] = defaultdict(int)
        self._groups: defaultdict[str, set[int]] = defaultdict(set)
        self._named: defaultdict[str, set[int]] = defaultdict(set)
        for entry in entries:
            self.merge(entry)

    def clear(self) -> None:
        """Drop all entries, for a new signing key. Each attribute stays the same object, because others hold them."""
        self.latest = BEFORE_ALL
        self.primary = None
        self.retired.clear()
        for members in (self.suspended, *self._groups.values()):
            members.clear()
        for index in (self.relays, self.removed, self.namings, self._channels, self._digests, self._named):
            index.clear()
        self.partners.clear()

    def merge(self, entry: Entry) -> bool:
        """Add a verified entry if it wins over the one that this copy has for its place; return whether it did."""
        channel, key = entry.place
        if not wins(entry, before := self.get(entry.place)):
            return False
        self._channels[channel][key] = entry
        change = entry.checksum - (0 if before is None else before.checksum)
        self._digests[channel] = (self._digests[channel] + change) % DIGEST_MODULUS
        if not is_void(entry):
            self.latest = max(self.latest, entry.version)
        if before is not None and isinstance(old := fact_of(before), Site) and old.name:
            self._named[old.name].discard(old.twin_id)
        self._index(fact_of(entry))
        return True

    def _index(self, fact: Fact | None) -> None:
        match fact:
            case Primary():
                self.primary = fact
            case Relay() if fact.key not in self.retired:
                self.relays[fact.key] = fact
            case Retirement(key):
                self.retired.add(key)
                self.relays.pop(key, None)
            case Site(twin_id, _, str(name)):
                self._named[name].add(twin_id)
            case Naming(name, holder):
                self.namings[name] = holder
            case Membership(twin_id, group, is_member):
                (self._groups[group].add if is_member else self._groups[group].discard)(twin_id)
            case Suspension(twin_id, is_suspended):
                (self.suspended.add if is_suspended else self.suspended.discard)(twin_id)
            case Removal(twin_id):
                self.removed[twin_id] = fact
            case Partner() | PartnerKeys() | PartnerRelay() | Share() | Export() | Guest():
                self.partners.index(fact)

    def get(self, place: Place) -> Entry | None:
        """Return the entry for a place, if this copy has one."""
        return self._channels.get(place.channel, {}).get(place.key)

    def entries(self, channel: str) -> Iterable[Entry]:
        """Return a live view of a channel's entries."""
        return self._channels.get(channel, {}).values()

    def digest(self, channel: str) -> int:
        """Return the digest of a channel; see `entry.digest_of`."""
        return self._digests.get(channel, 0)

    def forget(self, channel: str) -> None:
        """Drop the channel of a group that is no longer followed."""
        self._channels.pop(channel, None)
        self._digests.pop(channel, None)
        self._groups.pop(channel.removeprefix("@"), None)

    @property
    def is_shared(self) -> bool:
        """Whether the relays share a px log, instead of having one primary."""
        return self.primary is not None and self.primary.relay == EVERY_RELAY

    def is_primary(self, relay_key: bytes) -> bool:
        """Return whether the relay with this key writes the directory."""
        return self.primary is not None and self.primary.relay in (relay_key, EVERY_RELAY)

    def is_excluded(self, twin_id: int) -> bool:
        """Return whether a site is removed or suspended."""
        return twin_id in self.removed or twin_id in self.suspended

    def site(self, twin_id: int) -> Site | None:
        """Return a site, unless it is unknown or removed. Its `name` may be contested: use `name_of`."""
        entry = None if twin_id in self.removed else self.get(site_place(twin_id))
        return fact if entry is not None and isinstance(fact := fact_of(entry), Site) else None

    def holder(self, name: str) -> int | None:
        """Return the id of the site that has a name.

        Two primaries that were cut off from each other may have given it to two sites. The later change then wins.
        """
        claims = [
            (entry.version, entry.signature, twin_id)
            for twin_id in self._named.get(name, ())
            if twin_id not in self.removed and (entry := self.get(site_place(twin_id))) is not None
        ]
        return max(claims)[2] if claims else None

    def name_of(self, twin_id: int) -> str | None:
        """Return the name that a site holds."""
        site = self.site(twin_id)
        return site.name if site is not None and site.name and self.holder(site.name) == twin_id else None

    def members(self, group: str) -> AbstractSet[int]:
        """Return a live view of the ids in a group, including those of excluded sites."""
        return self._groups[group]

    def groups_of(self, twin_id: int) -> list[str]:
        """Return the groups that list a site, of those that this copy holds."""
        return sorted(group for group, members in self._groups.items() if twin_id in members)

    @property
    def invitations_from(self) -> int:
        """The earliest epoch whose invitations are valid. A promotion that states none ends all before it."""
        if self.primary is None or (entry := self.get(self.primary.place)) is None:
            return 0
        return min(self.primary.invitations_from, entry.version.epoch) or entry.version.epoch

    def drops(self, old: Entry, new: Entry) -> bool:
        """Return whether `new` overrides a change that an earlier primary made and the promoted one had not seen."""
        is_unseen = self.primary is not None and old.version.sequence > self.primary.after
        return is_unseen and old.version.epoch < new.version.epoch and old.value != new.value
