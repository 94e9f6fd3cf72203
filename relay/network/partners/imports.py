"""Decides what a network accepts of a partner's extract, and restates it as facts. No I/O."""

from collections.abc import Collection, Container, Iterable, Mapping
from dataclasses import dataclass, field
from urllib.parse import urlsplit

from relay.directory.addresses import AddressForbidden
from relay.directory.partner_addresses import check_partner_relay
from relay.network.partners.extract import Extract
from rmb_peer.protocol.directory.partner_facts import (
    PARTNER_RELAYS_KEPT_MAX,
    PARTNER_RELAYS_MAX,
    SHARED_MAX,
    VOID,
    Guest,
    Partner,
    PartnerRelay,
    former_after,
)
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.runtime.display.error_text import without_wire_prefix


@dataclass(slots=True)
class Import:
    """The result for one page of an extract.

    Attributes:
        withdrawals: the new facts that take something away. No budget delays them.
        additions: the other new facts.
        usable: the keys of the relays that were checked and accepted.
        accounts: the account of each accepted site that is shared now.
        bad_records: why a site's record is invalid, by id.
        problems, not_imported, over_limit: as in `LinkState`.
        is_full: whether a site must wait for a withdrawal, which may be on a later page.
    """

    withdrawals: list[Guest | PartnerRelay] = field(default_factory=list)
    additions: list[Guest | PartnerRelay] = field(default_factory=list)
    usable: set[bytes] = field(default_factory=set)
    accounts: dict[int, bytes] = field(default_factory=dict)
    bad_records: dict[int, str] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)
    not_imported: list[int] = field(default_factory=list)
    over_limit: list[int] = field(default_factory=list)
    is_full: bool = False


def import_relays(
    directory: Directory, partner: Partner, extract: Extract, *, recheck: Mapping[bytes, PartnerRelay] | None = None
) -> Import:
    """Return what follows from the relays in an extract. The relays in `recheck` replace the known ones."""
    result = Import()
    known = directory.partners.relays.get(partner.key, {}) if recheck is None else recheck
    for version, key in extract.retired:
        if (before := known.get(key)) is not None and not before.is_retired:
            result.withdrawals.append(before._replace(stated=(*version,), is_retired=True))
    present = sum(not one.is_retired for one in known.values()) - len(result.withdrawals)
    places = _counted(known.values(), PARTNER_RELAYS_KEPT_MAX)
    for version, relay in extract.relays:
        before = known.get(relay.key)
        is_added = before is None or (before.is_retired and before.stated == VOID)
        if (
            before is not None
            and not is_added
            and (before.is_retired or (version <= before.stated and recheck is None))
        ):
            continue
        url = f"{urlsplit(relay.url).scheme}://{relay_of_url(relay.url)}"  # no path or query
        fact = PartnerRelay(partner.key, relay.key, url, relay.tls_pin, (*version,))
        try:
            check_partner_relay(directory, partner, fact)
        except AddressForbidden as error:
            result.problems.append(f"a relay is not used: {without_wire_prefix(str(error))}")
            continue
        is_full = is_added and present >= PARTNER_RELAYS_MAX
        if is_full or (before is None and places >= PARTNER_RELAYS_KEPT_MAX):
            limit = PARTNER_RELAYS_MAX if is_full else PARTNER_RELAYS_KEPT_MAX
            result.problems.append(f"a relay is not used: {fact.name} exceeds the limit of {limit}")
        else:
            present = present + is_added
            places = places + (before is None)
            result.usable.add(fact.key)
            result.additions += [fact] * (fact != before)
    return result


def _counted(facts: Collection[Guest | PartnerRelay], limit: int) -> int:
    """Return how many places count against a limit. As many void ones are free: a thief may have taken them all."""
    return len(facts) - min(limit, sum(one.stated == VOID for one in facts))


def import_page(
    directory: Directory, partner: Partner, extract: Extract, own_ids: Container[int], records: Mapping[int, int]
) -> Import:
    """Return what follows from a page.

    `own_ids` has those of its ids that own sites have or had, and `records` the versions of its stored records.
    """
    assert extract.about_us is not None
    result = import_relays(directory, partner, extract)
    partners = directory.partners
    began = extract.about_us[0]
    held = partners.guest_facts(partner.key) if extract.exports else []
    own_places = _counted([one for one in held if one.slot is None], SHARED_MAX)
    present = sum(one.is_shared for one in held)
    for version, export in sorted([*extract.exports.values(), *extract.repeated], key=lambda one: one[1].is_shared):
        # otherwise it is of an earlier partnership
        twin_id = export.twin_id
        is_current = version > began
        is_shared = export.is_shared and is_current
        is_suspended = export.is_suspended and is_current
        stated = Guest(partner.key, twin_id, export.account, export.name, (*version,), 0, is_shared, is_suspended)
        stated = stated._replace(former=export.former, slot=export.slot)
        before = partners.guest_places.at(stated)
        bound = partners.guests.get(twin_id, stated)
        has_other_account = bound.account != export.account and bound.stated != VOID
        is_taken = twin_id in own_ids or bound.partner != partner.key or has_other_account
        result.not_imported += [twin_id] * (is_taken and is_shared)
        if before is not None and (is_taken or before.twin_id != twin_id):
            if before.partner != partner.key or version < before.stated:
                continue
            if version > before.stated and (before.is_shared or not is_shared):
                present -= before.is_shared
                _restate(result, before, before._replace(stated=(*version,), is_shared=False, is_suspended=False), 0)
            before = None
        if is_taken or (before is None and not is_shared):
            continue
        was_shared = before is not None and before.is_shared
        change = is_shared - was_shared if before is None or version > before.stated else 0
        if before is None and export.slot is None and (own_places := own_places + 1) > SHARED_MAX:
            result.over_limit.append(twin_id)
        elif change > 0 and present >= SHARED_MAX:
            result.is_full = True
        else:
            present += change
            _restate(result, before, stated, records.get(twin_id, 0))
    _end_former_names(result, held)
    return result


def _end_former_names(result: Import, known: Iterable[Guest]) -> None:
    """Take each name that a shared site has from the former names of the others, so that they never regain it."""
    latest = {one.place: one for one in (*known, *result.withdrawals, *result.additions) if isinstance(one, Guest)}
    held = {one.name for one in latest.values() if one.is_shared}
    for guest in latest.values():
        if guest.former and not held.isdisjoint(guest.former):
            facts = result.withdrawals if guest in result.withdrawals else result.additions
            ended = guest._replace(former=tuple(name for name in guest.former if name not in held))
            facts[:] = [ended, *(one for one in facts if one != guest)]


def _restate(result: Import, before: Guest | None, stated: Guest, record: int) -> None:
    guest = stated if before is None or stated.stated > before.stated else before
    guest = guest._replace(record=max(record, before.record if before and before.account == guest.account else 0))
    if guest.former is None and guest.stated == stated.stated:
        guest = guest._replace(former=stated.former)  # the stored entry may lack them
    if guest.former is None and before and before.stated != VOID and (before.is_shared or before.is_suspended):
        guest = guest._replace(former=former_after(before, guest.name))
    if guest.is_shared:
        result.accounts[guest.twin_id] = guest.account
    if guest != before:
        is_withdrawal = before is not None and before.is_shared and not guest.is_shared
        (result.withdrawals if is_withdrawal else result.additions).append(guest)
