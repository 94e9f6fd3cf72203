"""Describes the changes of a directory in words. No I/O."""

from collections.abc import Iterable, Iterator

from relay.directory.history.records import Line
from relay.directory.invitation_terms import SITE, Terms, unseal
from rmb_peer.protocol.directory.entry import Place
from rmb_peer.protocol.directory.facts import (
    Defaults,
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
    site_place,
)
from rmb_peer.protocol.directory.keys_fact import Keys
from rmb_peer.protocol.directory.partner_facts import Export, Guest, Partner, PartnerKeys, PartnerRelay, Share
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.fingerprint import fingerprint
from rmb_peer.protocol.site_names import twin_label
from rmb_peer.runtime.display.printable import printable

TEXT_BYTES_MAX = 400

DERIVED = (Export, Guest, PartnerRelay, PartnerKeys)
"""The facts that follow from shares, or from what a partner states."""


def named_places(fact: Fact) -> Iterator[Place]:
    """Yield the places from which `describe` takes names."""
    if twin_id := _twin_of(fact):
        yield site_place(twin_id)
    if isinstance(fact, (Share, *DERIVED)):
        yield Partner(fact.partner, "", "").place
    if isinstance(fact, Primary | Retirement):
        yield Relay(fact.relay if isinstance(fact, Primary) else fact.key, "").place


def describe_all(
    changes: Iterable[tuple[Fact | None, Fact | None]], names: Directory, seed: bytes | None
) -> list[Line | None]:
    """Like `describe` for each fact and the one before, but leave out the names that another line accounts for."""
    found = [(fact, before, describe(fact, before, names, seed) if fact else None) for fact, before in changes]
    implied = set[Fact | None]()
    for fact, before, line in found:
        if isinstance(fact, Site):
            implied.add(Naming(fact.name or "", fact.twin_id))
            if isinstance(before, Site) and before.name != fact.name:
                implied.add(Naming(before.name or ""))
        elif isinstance(fact, Removal) and line:
            implied.add(Naming(line.site or ""))
    return [None if fact in implied else line for fact, _, line in found]


def describe(fact: Fact, before: Fact | None, names: Directory, seed: bytes | None) -> Line | None:
    """Describe a fact that replaces `before`; `None` if it tells an operator nothing. `seed` decrypts invitations."""
    twin_id = _twin_of(fact)
    name = None
    partner = ""
    if isinstance(fact, (Share, *DERIVED)):
        partner = known.name if (known := names.partners.known.get(fact.partner)) else fingerprint(fact.partner)
    if isinstance(fact, Guest):
        name = fact.name and f"{fact.name}@{partner}"
    elif twin_id and isinstance(site := fact if isinstance(fact, Site) else fact_at(names, site_place(twin_id)), Site):
        name = site.name
    label = twin_label(twin_id, {twin_id: name} if name else {}) if twin_id else ""
    if isinstance(fact, Slot):
        slot = fact if fact.sealed else before
        terms = unseal(slot.sealed, seed) if seed and isinstance(slot, Slot) else None
        text = _of_invitation(terms, is_new=bool(fact.sealed))
        name = terms.site if terms else None
    elif isinstance(fact, Naming):
        text = f"gave the name {fact.name} to {label}" if twin_id else f"freed the name {fact.name}"
        name = fact.name
    elif partner:
        text = _of_sharing(fact, before, label, partner)
    else:
        text = _of_site(fact, before, label) if twin_id else _of_network(fact, before, names)
    kind = "invitation" if isinstance(fact, Slot) else type(fact).__name__.lower()
    return Line(kind, shortened(text), twin_id, shortened(str(name)) if name else None) if text else None


def shortened(text: str, bytes_max: int = TEXT_BYTES_MAX) -> str:
    """Return printable text of a limited size."""
    data = printable(text).encode(errors="replace")
    return data[:bytes_max].decode(errors="ignore") + "…" * (len(data) > bytes_max)


def fact_at(directory: Directory, place: Place) -> Fact | None:
    """Return the fact in a place, even if its site or relay is removed."""
    return fact_of(entry) if (entry := directory.get(place)) else None


def relay_name(names: Directory, key: bytes) -> str | None:
    """Return the name of a present or former relay."""
    return relay.name if isinstance(relay := fact_at(names, Relay(key, "").place), Relay) else None


def _twin_of(fact: Fact) -> int | None:
    if isinstance(fact, Site | Naming | Membership | Suspension | Removal | Export | Guest):
        return fact.twin_id
    return fact.what if isinstance(fact, Share) and isinstance(fact.what, int) else None


def _of_site(fact: Fact, before: Fact | None, site: str) -> str:
    match fact:
        case Site() if before == fact:
            return f"admitted or renamed {site}, with the key {fingerprint(fact.account)}"
        case Site() if isinstance(before, Site) and before.account == fact.account:
            return f"renamed {before.name or 'a site without a name'} to {site}"
        case Site():
            return f"admitted {site} with the key {fingerprint(fact.account)}"
        case Membership(_, group, is_member):
            return f"added {site} to @{group}" if is_member else f"removed {site} from @{group}"
        case Suspension(_, is_suspended):
            return f"{'suspended' if is_suspended else 'resumed'} {site}"
    return f"removed {site}"


def _of_invitation(terms: Terms | None, *, is_new: bool) -> str:
    verb = "created" if is_new else "ended"
    if terms is None:
        return f"{verb} an invitation"
    limits = (terms.uses and f"{terms.uses} uses", terms.names and f"names {terms.names}")
    details = "".join(f", {one}" for one in (*limits, *(f"in @{group}" for group in terms.groups)) if one and is_new)
    return f"{verb} {'an' if terms.kind == SITE else f'a {terms.kind}'} invitation for {terms.name}{details}"


def _of_network(fact: Fact, before: Fact | None, names: Directory) -> str:
    match fact:
        case Primary(network, _, 0) if before is None:
            return f"created the network {network}"
        case Primary(_, key):
            return f"made {relay_name(names, key) or fingerprint(key)} the primary"
        case Defaults(is_safe):
            return f"turned safe defaults {'on' if is_safe else 'off'}"
        case Relay() if not isinstance(before, Relay):
            return f"added the relay {fact.name}, {'with' if fact.has_key else 'without'} the signing key"
        case Relay() if isinstance(before, Relay) and before.url != fact.url:
            return f"moved the relay {before.url} to {fact.url}"
        case Relay() if isinstance(before, Relay) and before.tls_pin != fact.tls_pin:
            return f"changed the TLS key of the relay {fact.name}"
        case Relay():
            return f"listed the relay {fact.name}"
        case Retirement(key):
            return f"removed the relay {relay_name(names, key) or fingerprint(key)}"
        case Keys() if fact.generation:
            return f"replaced the signing key with {fact.signing.hex()}, of generation {fact.generation}"
        case Keys():
            return f"created the recovery key {fact.recovery.hex()}"
        case Partner() if isinstance(before, Partner) and before.is_active and fact.is_active:
            return f"renewed the partnership with {fact.name}"
        case Partner():
            return f"{'began' if fact.is_active else 'ended'} the partnership with {fact.name}"
    return ""


def _of_sharing(fact: Fact, before: Fact | None, site: str, partner: str) -> str:
    match fact:
        case Share(_, what, is_shared):
            return f"{'shared' if is_shared else 'stopped sharing'} {site or f'@{what}'} with {partner}"
        case Export() | Guest() if isinstance(before, Export | Guest) and _shown(before) == _shown(fact):
            return ""
        case Export():
            return f"{site} is {'now' if fact.is_shared else 'no longer'} visible to {partner}"
        case Guest():
            return f"{partner} {'now' if fact.is_shared else 'no longer'} shares {site}"
        case PartnerRelay() if not isinstance(before, PartnerRelay) or before._replace(stated=fact.stated) != fact:
            return f"{partner} {'no longer has' if fact.is_retired else 'has'} the relay {fact.name}"
        case PartnerKeys():
            return f"{partner} has {'replaced its signing key' if fact.generation else 'a recovery key'}"
    return ""


def _shown(site: Export | Guest) -> tuple[object, ...]:
    return site.twin_id, site.name, site.is_shared
