"""Any number of sites can be shared over time, in a limited number of entries."""

import random
from itertools import count

import pytest

from relay.network.partners import exports, guest_records, imports
from relay.network.partners.extract import Extract, read_extract
from relay.store import keys
from rmb_peer.protocol.directory import partners as index
from rmb_peer.protocol.directory.facts import Relay, fact_of
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.keys import NetworkKeys
from rmb_peer.protocol.directory.partner_facts import SHARED_MAX, Export, Partner, PartnerRelay
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.errors import BadRequest
from tests.support.directory import NETWORK, entry, key_of
from tests.support.guests import OWN, PartnerView, export, guest
from tests.support.partners import partner_networks, share
from tests.support.relay import request
from tests.support.scripted_partner import session

pytestmark = pytest.mark.slow

KEY = NETWORK.account
PARTNER = Partner(KEY, "acme", "ab" * 32)


def limit(monkeypatch, most):
    for module in (exports, imports):
        monkeypatch.setattr(module, "SHARED_MAX", most)


@pytest.mark.parametrize("seed", range(4))
def test_a_partner_that_misses_changes_catches_up_and_ignores_replays(monkeypatch, seed):
    limit(monkeypatch, 3)
    rng, numbers, head, history, written = random.Random(seed), count(2), entry(PARTNER), [], []
    there, here = Directory(), Directory([head])

    def take(entries):
        extract = read_extract({"entries": [one.to_json() for one in (head, *entries)]}, NetworkKeys(KEY), KEY)
        result = imports.import_page(here, PARTNER, extract, (), {})
        for fact in (*result.withdrawals, *result.additions):
            written.append(entry(fact, next(numbers)))
            here.merge(written[-1])
        assert len(here.partners.shared_by(KEY)) <= 3
        return result.is_full

    for step in range(30):
        wanted = {one: Export(KEY, one, key_of(one), None) for one in rng.sample(range(1, 12), rng.randint(1, 3))}
        places = there.partners.export_places[KEY]
        for fact in exports._changes(dict(places.chosen), places.facts(), wanted, set()):
            history.append(entry(fact, next(numbers)))
            there.merge(history[-1])
        if step < 8 or rng.random() < 0.4:
            pages = rng.sample(current := list(there.entries(COMMON)), len(current))
            if sum(take([one]) for one in pages):
                assert not take(pages)
            take(rng.sample(history, min(8, len(history))))
            assert here.partners.shared_by(KEY) == wanted.keys()
    assert len(list(there.entries(COMMON))) == len(list(here.entries(COMMON))) - 1 == 6
    shuffled = Directory([head, *rng.sample(written, len(written))])
    assert shuffled.partners.guest_places.chosen == here.partners.guest_places.chosen


def test_a_site_that_missed_the_withdrawal_stops_trusting_the_displaced_guest(monkeypatch):
    monkeypatch.setattr(index, "DISPLACED_MAX", 2)
    view, told = PartnerView(OWN), []
    view.tell(guest(10, "old", slot=0))
    view.guests.listeners.append(told.append)
    view.tell(guest(11, "new", slot=0))
    assert sorted(told) == [10, 11] and view.guests.reachable() == [11]
    assert "no longer shares old@acme" in str(view.guests.refusal(10)) and view.guests.is_outdated(10, 99)
    for twin in (12, 13):
        view.tell(guest(twin, None, slot=0))
    assert set(view.guests.known) == {11, 12, 13}


@pytest.mark.parametrize("slot", [-1, SHARED_MAX, "0", True])
def test_there_are_no_further_slots(slot):
    assert fact_of(entry(export(5, slot=SHARED_MAX - 1))) is not None
    with pytest.raises(BadRequest):
        entry(export(5, slot=slot))


@pytest.mark.parametrize(("is_retired", "kept", "added"), [(True, 33, 1), (False, 33, 0), (True, 32, 0)])
def test_retired_relays_have_a_limit_of_their_own(monkeypatch, is_retired, kept, added):
    monkeypatch.setattr(imports, "PARTNER_RELAYS_KEPT_MAX", kept)
    known = (PartnerRelay(KEY, key_of(n), f"wss://r{n}.example.org", None, (1, 1), is_retired) for n in range(32))
    page = Extract(relays=[((1, 2), Relay(key_of(99), "wss://new.example.org"))])
    assert len(imports.import_relays(Directory(map(entry, known)), PARTNER, page).additions) == added


@pytest.mark.release
async def test_messages_reach_a_site_in_a_reused_slot(tmp_path, monkeypatch):
    limit(monkeypatch, 1)
    monkeypatch.setattr(guest_records, "RECORDS_MAX", 3)
    async with partner_networks(tmp_path) as (acme, globex):
        await share(globex, acme, caller := await globex.join("purchasing"))
        for name in ("first", "second", "third"):
            await share(acme, globex, await acme.join(name))
            assert (await acme.command("remove", name))[0] == 0
        await share(acme, globex, last := await acme.join("last"))
        assert globex.live.directory.partners.shared_by(acme.live.network.key) == {last.id}
        assert await globex.redis.hlen(keys.guests_key(acme.live.network.key)) <= 3
        assert await globex.app.network.links.records.signed(last.id) is not None
        async with session(acme, last) as here, session(globex, caller) as there:
            await there.send(request(caller.id, last.id, "crosses"))
            assert await here.receive_uids(1) == ["crosses"]
