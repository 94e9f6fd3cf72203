"""Builds the directory of a new signing key from the values that a review has kept. No I/O."""

from collections.abc import Collection, Sequence

from rmb_peer.protocol.directory.entry import BEFORE_ALL, Entry
from rmb_peer.protocol.directory.facts import (
    INVITATIONS,
    SITES,
    Fact,
    Membership,
    Naming,
    Relay,
    Removal,
    Site,
    Suspension,
    fact_of,
    sign_fact,
    site_place,
)
from rmb_peer.protocol.directory.partner_facts import VOID, Export, Guest, PartnerKeys, PartnerRelay, Share
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.signatures import Ed25519Signer


def sign_again(kept: Collection[Entry], first: Sequence[Fact], signer: Ed25519Signer, now_s: float) -> list[Entry]:
    """Return the entries of the facts in `first`, and then of the kept values for other places, in their order."""
    directory = Directory(kept)
    taken = {fact.place for fact in first}
    sites = (fact for fact in map(fact_of, directory.entries(SITES)) if isinstance(fact, Site))
    accounts = {site.account for site in sites if site.twin_id not in directory.removed}
    version = BEFORE_ALL
    entries = list[Entry]()
    for stated in first:
        entries.append(sign_fact(signer, stated, version := version.next(now_s)))
    others = [(one, fact_of(one)) for one in kept if one.place not in taken and one.place.channel != INVITATIONS]
    for entry, fact in sorted(others, key=lambda one: (isinstance(one[1], Naming | Export), one[0].version)):
        version = version.next(now_s)
        if (fitted := fact and _fitted(fact, directory, accounts)) == fact:  # with the fields of later releases
            entries.append(Entry.make(signer, entry.place, version, entry.value))
        elif fitted is not None:
            entries.append(sign_fact(signer, fitted, version))
    return entries


def _fitted(fact: Fact, directory: Directory, accounts: set[bytes]) -> Fact | None:
    """Return a fact as it follows from the other kept ones; `None` if its site or partner is dropped."""
    match fact:
        case Relay():  # the secret must not be sealed for a key that a backup may hold
            return fact._replace(has_key=False)
        case Naming(name, twin_id):
            return Naming(name, directory.holder(name) or (twin_id if twin_id in directory.removed else None))
        case Removal(twin_id, barred) if not accounts.isdisjoint(barred):  # a forged site may have any account
            return fact if directory.get(site_place(twin_id)) else None
        case Membership(twin_id) | Suspension(twin_id) | Share(_, int(twin_id)) | Export(_, twin_id) if (
            directory.get(site_place(twin_id)) is None
        ):
            return None
        case Share() | Export() | Guest() | PartnerRelay() | PartnerKeys() if (
            fact.partner not in directory.partners.known
        ):
            return None
        case Guest():
            return None if directory.get(site_place(fact.twin_id)) else fact._replace(stated=VOID)
        case Export():
            return _covered(fact, directory)
    return fact


def _covered(export: Export, directory: Directory) -> Export:
    """Return an export as the kept shares cover it. This relay may have derived it from forged entries."""
    partners = directory.partners
    twin_id = export.twin_id
    shared = [one.what for one in partners.shares.get(export.partner, {}).values() if one.is_shared]
    is_covered = any(one == twin_id if isinstance(one, int) else twin_id in directory.members(one) for one in shared)
    is_present = partners.is_active(export.partner) and partners.exports[export.partner][twin_id] == export
    if (site := directory.site(twin_id)) is None or not (is_covered and is_present):
        return export._replace(is_shared=False, is_suspended=False)
    name = directory.name_of(twin_id)
    waits = twin_id in directory.suspended
    former = export.former and tuple(one for one in export.former if one != name)
    return export._replace(account=site.account, name=name, is_shared=not waits, is_suspended=waits, former=former)
