"""What a network accepts of a partner's extract."""

import pytest

from relay.network.partners import imports
from relay.network.partners.extract import Extract
from rmb_peer.protocol.directory.facts import Relay
from rmb_peer.protocol.directory.partner_facts import VOID, Export, Guest, Partner, PartnerRelay
from rmb_peer.protocol.directory.state import Directory
from tests.support.directory import NETWORK, entry, key_of

PARTNER, BEGAN, LATER = Partner(key_of(2), "globex", "ab" * 32), (1, 10), (1, 11)
EXPORT = Export(NETWORK.account, 7, key_of(7), "porto")
GUEST = Guest(PARTNER.key, 7, key_of(7), "porto", (1, 1))
RELAY = PartnerRelay(PARTNER.key, key_of(3), "wss://relay.example.org", None, (1, 1))


def imported(*known, own_ids=(), **page):
    extract = Extract((BEGAN, PARTNER._replace(key=NETWORK.account)), **page)
    return imports.import_page(Directory([entry(fact) for fact in (PARTNER, *known)]), PARTNER, extract, own_ids, {})


@pytest.mark.parametrize("known", [[], [GUEST._replace(is_shared=False)]], ids=["new", "known"])
@pytest.mark.parametrize(("version", "shared"), [((1, 9), []), (LATER, [7])])
def test_an_export_of_an_earlier_partnership_is_not_shared(known, version, shared):
    result = imported(*known, exports={7: (version, EXPORT)})
    assert [guest.twin_id for guest in result.additions if guest.is_shared] == list(result.accounts) == shared


def test_a_replayed_export_does_not_undo_its_withdrawal():
    assert imported(GUEST._replace(stated=(1, 12), is_shared=False), exports={7: (LATER, EXPORT)}) == imports.Import()


@pytest.mark.parametrize(("known", "own_ids"), [([], [7]), ([GUEST._replace(partner=key_of(9))], [])])
def test_the_id_of_an_own_site_or_of_another_partner_is_not_taken(known, own_ids):
    assert imported(*known, own_ids=own_ids, exports={7: (LATER, EXPORT)}) == imports.Import(not_imported=[7])


@pytest.mark.parametrize("change", [{"account": key_of(8)}, {"is_shared": False}])
def test_a_site_that_is_unshared_or_changes_its_account_is_withdrawn(change):
    result = imported(GUEST, exports={7: (LATER, EXPORT._replace(**change))})
    assert (result.withdrawals, result.additions) == ([GUEST._replace(stated=LATER, is_shared=False)], [])


def test_a_retired_relay_is_withdrawn_and_does_not_return():
    retired = RELAY._replace(stated=LATER, is_retired=True)
    assert imported(RELAY, retired=[(LATER, RELAY.key), (LATER, key_of(4))]).withdrawals == [retired]
    page = [((1, 12), Relay(RELAY.key, RELAY.url))]
    assert imported(RELAY, relays=page).usable == {RELAY.key}
    assert imported(retired, relays=page) == imports.Import()


def test_a_former_name_is_kept_until_another_site_has_it():
    (renamed,) = imported(GUEST, exports={7: (LATER, EXPORT._replace(name="oporto"))}).additions
    assert renamed.former == ("porto",)
    taken = imported(renamed, exports={8: ((1, 12), Export(NETWORK.account, 8, key_of(8), "porto"))}).additions
    assert [(one.name, one.former) for one in taken] == [("oporto", ()), ("porto", None)]


@pytest.mark.parametrize("former", [(), ("faro",)])
def test_the_former_names_that_a_partner_states_replace_those_seen_here(former):
    export = EXPORT._replace(name="oporto", former=former)
    assert [one.former for one in imported(GUEST, exports={7: (LATER, export)}).additions] == [former]


def test_a_relay_cannot_take_the_name_of_an_own_one():
    result = imported(Relay(key_of(4), RELAY.url), relays=[(LATER, Relay(RELAY.key, RELAY.url))])
    assert result.problems and not result.additions


def test_a_replayed_relay_does_not_move_back():
    page = [(BEGAN, Relay(RELAY.key, "wss://former.example.org"))]
    assert imported(RELAY._replace(stated=LATER), relays=page) == imports.Import()


@pytest.mark.parametrize("limit", ["PARTNER_RELAYS_MAX", "PARTNER_RELAYS_KEPT_MAX"])
def test_the_relays_of_a_partner_are_limited(monkeypatch, limit):
    monkeypatch.setattr(imports, limit, 1)
    result = imported(RELAY, relays=[(LATER, Relay(key_of(4), "wss://second.example.org"))])
    assert result.problems and not result.additions


def test_the_places_of_a_partner_are_limited(monkeypatch):
    monkeypatch.setattr(imports, "SHARED_MAX", 1)
    former = GUEST._replace(twin_id=8, is_shared=False)
    assert imported(former, exports={7: (LATER, EXPORT)}) == imports.Import(over_limit=[7])


def test_neither_sharing_again_nor_a_replayed_withdrawal_evades_the_limit(monkeypatch):
    monkeypatch.setattr(imports, "SHARED_MAX", 1)
    other = Guest(PARTNER.key, 8, key_of(8), "faro", (1, 12))
    replayed = Export(NETWORK.account, 8, key_of(8), "faro", is_shared=False)
    result = imported(other, GUEST._replace(is_shared=False), exports={7: (LATER, EXPORT), 8: (LATER, replayed)})
    assert result.is_full and 7 not in result.accounts


def test_a_site_that_takes_a_slot_withdraws_its_holder():
    holder = Guest(PARTNER.key, 8, key_of(8), "faro", (1, 1), slot=0)
    page = {7: (LATER, EXPORT._replace(slot=0))}
    assert [guest.twin_id for guest in imported(holder, exports=page).withdrawals] == [8]
    assert imported(holder._replace(stated=(1, 12)), exports=page) == imports.Import()


def test_a_name_that_a_stolen_key_gave_is_no_former_name():
    page = {7: (LATER, EXPORT._replace(name="oporto"))}
    (restated,) = imported(GUEST._replace(stated=VOID), exports=page).additions
    assert not restated.former


def test_a_site_that_is_shared_again_does_not_regain_its_name():
    page = {7: (LATER, EXPORT._replace(name="oporto"))}
    (restated,) = imported(GUEST._replace(is_shared=False), exports=page).additions
    assert not restated.former


def test_the_version_of_a_guests_record_never_falls():
    (restated,) = imported(GUEST._replace(record=5), exports={7: (LATER, EXPORT)}).additions
    assert restated.record == 5
