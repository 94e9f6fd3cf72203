"""Two keyrings, with a clock each, and a network that does what it likes (spec sealed 2 to 5)."""

import os
from dataclasses import replace

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from rmb_peer.endpoint.checks import examine, mark_of_format_2
from rmb_peer.endpoint.sealing.format_pins import FormatPins
from rmb_peer.endpoint.sealing.keyring import Keyring
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.errors import CannotDecrypt, InvalidSignature, MessageExpired
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.pb.sealed_pb2 import FormatPin
from rmb_peer.protocol.sealed.messages import open_box, seal_message
from rmb_peer.protocol.sealed.prekeys import prekey_id
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.working_keys import with_new_key, without_keys
from tests.support.hosted_registry import signer
from tests.support.sealed_vectors import NOW

HOUR, DAY = 3600, 86400


class Side:
    def __init__(self, number, least=1):
        self.key, self.address, self.now, self.least = signer(str(number)), Address(number), NOW, least
        self.twin = Twin(number, self.key.account, frozenset(), None)
        self.ring = None
        self.start(b"", {})

    def start(self, prekeys, pins):
        published = self.ring and self.ring.own.current
        self.ring, self.pins = Keyring(self.address, self.key, self.least, os.urandom), dict(pins)
        self.ring.own.restore(prekeys)
        for pin in pins.items():
            self.ring.pins.restore(*pin)
        self.ring.pins.listeners.append(self.pins.__setitem__)
        self.tick(0, published)

    def store(self):
        return self.ring.own.stored(), dict(self.pins)

    def tick(self, seconds, published=None):
        self.now += seconds
        self.ring.renew(self.now, published)
        self.twin = replace(self.twin, prekey=self.ring.own.signed)

    def contact(self, other, **changes):
        return self.ring.contact(other.address, replace(other.twin, **changes) if changes else other.twin, self.now)

    def seal(self, other, payload=b"x"):
        envelope = Envelope(uid="u", timestamp=self.now, expiration=1800, response={})
        return seal_message(envelope, payload, self.ring.epoch_for(self.contact(other), self.now), os.urandom(12), b"")

    def open(self, data, other, *, asks=False):
        arrival = examine(data, self.twin.id, self.now)
        epoch = self.ring.accept(arrival.envelope.epoch, arrival.source, other.twin, self.now)
        if asks and epoch.cipher is None:
            epoch.take_key(other.ring.sent_key(epoch.head.id, self.address, self.twin) or b"")
        box = open_box(arrival.envelope, "response", epoch)
        return box.payload, mark_of_format_2(arrival, box.once)


SIDES = st.integers(0, 1)


class Conversation(RuleBasedStateMachine):
    """A living message opens, unless its receiver has lost its store and its sender has restarted, too."""

    @initialize(skew_s=st.sampled_from([-600, 0, 600]))
    def begin(self, skew_s):
        self.sides = Side(1), Side(2)
        self.sides[1].now += skew_s
        self.backups = [side.store() for side in self.sides]
        self.losses, self.sent, self.marks, self.prekeys = [0, 0], [], {}, {}

    @rule(who=SIDES)
    def send(self, who):
        payload, sender = b"%d" % len(self.sent), self.sides[who]
        data = sender.seal(self.sides[1 - who], payload)
        self.sent.append((who, payload, data, sender.now, sender.ring, self.losses[1 - who]))

    @precondition(lambda self: self.sent)
    @rule(places=st.lists(st.integers(1, 8), min_size=1, max_size=4))
    def deliver_some_in_any_order_and_again(self, places):
        for place in places:
            who, payload, data, sent_s, ring, losses = self.sent[-place % len(self.sent)]
            sender, receiver = self.sides[who], self.sides[1 - who]
            has_lost = losses != self.losses[1 - who]
            try:
                got, mark = receiver.open(data, sender, asks=has_lost)
            except MessageExpired:
                assert receiver.now >= sent_s + 1800
            except CannotDecrypt:
                assert has_lost
                assert sender.ring is not ring or sender.now >= sent_s + 1800
            else:
                assert got == payload == self.marks.setdefault(mark, payload)
                assert list(self.marks.values()).count(payload) == 1

    @rule(seconds=st.sampled_from([1, 599, 601, DAY - 700]))
    def time_passes(self, seconds):
        for side in self.sides:
            for step_s in [HOUR // 2] * (seconds // (HOUR // 2)) + [seconds % (HOUR // 2)]:
                side.tick(step_s)

    @rule(who=SIDES, store=st.sampled_from(["kept", "lost", "backup"]))
    def restart(self, who, store):
        side = self.sides[who]
        if store == "kept":
            self.backups[who] = side.store()
        else:
            self.losses[who] += 1
            self.prekeys.clear()  # a backup brings them back for a day
        side.start(*((b"", {}) if store == "lost" else self.backups[who]))

    @invariant()
    def no_secret_is_two_days_old(self):
        for side in self.sides:
            self.prekeys.setdefault((side, prekey_id(side.ring.own.current.key)), side.now)
        for (side, name), made_s in self.prekeys.items():
            assert side.now < made_s + 2 * DAY or side.ring.own.secret_of(name) is None


TestConversation = pytest.mark.slow(Conversation.TestCase)
TestConversation.settings = settings(max_examples=40, stateful_step_count=30, deadline=None)


def test_a_thief_of_everything_opens_nothing_that_is_two_days_old():
    a, b = Side(1), Side(2)
    recorded = a.seal(b)
    assert b.open(recorded, a)[0] == b"x"
    for _ in range(48):
        a.tick(HOUR)
        b.tick(HOUR)
    b.now = NOW
    with pytest.raises(CannotDecrypt):
        b.open(recorded, a, asks=True)


def test_who_was_away_for_days_opens_what_has_waited():
    a, b = Side(1), Side(2)
    a.tick(9 * DAY)
    waiting, b.now = a.seal(b), a.now
    b.start(*b.store())
    assert b.ring.own.current.from_s == b.now
    assert b.open(waiting, a)[0] == b"x"


@pytest.mark.parametrize(("later_s", "left", "same"), [(599, 2, True), (600, 2, False), (-1, 2, False), (0, 1, False)])
def test_when_an_epoch_ends(later_s, left, same):
    a, b = Side(1), Side(2)
    first = a.ring.epoch_for(a.contact(b), NOW)
    first.messages_left = left
    a.seal(b)
    assert (a.ring.epoch_for(a.contact(b), NOW + later_s) is first) == same


def test_only_its_receiver_gets_the_key_of_an_epoch():
    a, b, c = Side(1), Side(2), Side(3)
    name = a.ring.epoch_for(a.contact(b), NOW).id
    assert a.ring.sent_key(name, b.address, b.twin)
    for asker in ((c.address, c.twin), (Address(2, "web"), b.twin), (b.address, replace(c.twin, id=2))):
        assert a.ring.sent_key(name, *asker) is None


def test_a_known_epoch_does_not_serve_another_source():
    a, b, c = Side(1), Side(2), Side(3)
    epoch = Envelope.FromString(a.seal(b)).epoch
    b.ring.accept(epoch, a.address, a.twin, NOW)
    for source in ((c.address, c.twin), (Address(1, "web"), a.twin)):
        with pytest.raises(InvalidSignature):
            b.ring.accept(epoch, *source, NOW)


def test_a_pin_outlasts_a_restart_and_a_record_without_prekey_but_not_its_account():
    a, b = Side(1), Side(2)
    a.contact(b)
    a.start(*a.store())
    assert a.contact(b, prekey=b"").prekey == b.ring.own.current
    assert not a.contact(b, account=a.twin.account).needs_format_2


def test_least_format_2_holds_a_pin_for_as_long_as_its_prekey():
    a, b = Side(1), Side(2, least=2)
    assert not a.ring.lift_pin(a.contact(b), NOW + DAY)
    assert a.ring.lift_pin(a.contact(b), NOW + 2 * DAY)
    assert not a.contact(b, version=5).needs_format_2


@pytest.mark.parametrize("how", ["revoked", "ended"])
def test_epochs_go_with_their_working_key(how):
    a, b = Side(1), Side(2)
    a.key = signer("worker")
    a.twin = with_new_key(a.twin, a.key, NOW, NOW + 100)
    a.start(*a.store())
    b.open(a.seal(b), a)
    a.open(b.seal(a), b)
    if how == "revoked":
        a.twin = without_keys(a.twin, {a.key.account}, NOW)
    else:
        b.now += 100
    with pytest.raises(InvalidSignature, match="revoked"):
        b.open(a.seal(b), a)
    contact = b.contact(a)
    assert (contact.prekey, contact.epoch, contact.needs_format_2) == (None, None, True)


def test_who_ignores_our_prekey_is_left_alone_for_an_hour():
    a, b = Side(1), Side(2)
    contact = a.contact(b, prekey=b"")
    assert a.ring.offer_for(contact, NOW)
    for now_s in (NOW, NOW + HOUR - 1):
        a.ring.heard_format_1(b.address, contact.twin, b"", now_s)
        assert not a.ring.offer_for(contact, now_s)
    assert a.ring.offer_for(contact, NOW + HOUR)


def test_strangers_do_not_push_out_pins():
    pins, stored = FormatPins(lasting_max=1, passing_max=2), {}
    pins.listeners.append(stored.__setitem__)
    for address in (Address(9, "s"), *map(Address, range(1, 6))):
        pins.put(address, FormatPin(account=b"a"))
    assert [name for name, value in stored.items() if value] == [b"1", b"4", b"5"]
    assert [twin for twin in range(1, 6) if pins.get(Address(twin))] == [1, 4, 5]


def test_a_twin_uses_format_2_while_any_of_its_sessions_is_pinned():
    a, b = Side(1), Side(2)
    a.ring.pins, unpublished = FormatPins(passing_max=1), replace(b.twin, prekey=b"")
    assert (a.ring.uses_format_2(b.twin), a.ring.uses_format_2(unpublished)) == (True, False)
    a.ring.pins.put(Address(2, "web"), FormatPin(account=b.twin.account))
    assert a.ring.uses_format_2(unpublished)
    assert not a.ring.uses_format_2(replace(unpublished, account=bytes(32)))
    a.ring.pins.put(Address(3, "web"), FormatPin(account=b"other"))
    assert not a.ring.uses_format_2(unpublished)


@pytest.mark.parametrize(
    ("legacy", "wrote", "stays"), [({2}, True, False), ({2}, False, True), ({3}, True, True), (set(), True, True)]
)
@pytest.mark.parametrize("later_s", [0, 2 * DAY])
@pytest.mark.parametrize("session", [None, "web"])
def test_silence_lifts_the_pin_of_a_legacy_twin_only(session, later_s, legacy, wrote, stays):
    a, b = Side(1), Side(2)
    a.ring = Keyring(a.address, a.key, 1, os.urandom, frozenset(legacy))
    contact = a.ring.contact(Address(2, session), b.twin, NOW)
    a.ring.learn(contact, b.ring.own.current, NOW)
    if wrote:
        a.ring.heard_format_1(contact.address, b.twin, b"", NOW + later_s)
    a.ring.asked(contact, NOW + later_s, answered=False)
    assert contact.needs_format_2 == stays


@pytest.mark.parametrize("off_s", [2 * HOUR, 365 * DAY, -NOW])
@pytest.mark.parametrize("learns_by", ["record", "message"])
def test_prekeys_recover_after_a_wrong_clock(off_s, learns_by):
    a, b = Side(1), Side(2)
    a.now = b.now = right_s = NOW + 23 * HOUR
    before = a.seal(b)
    b.tick(off_s)
    wrong_record, meanwhile = b.twin, a.seal(b)
    b.now = right_s
    b.start(*b.store())
    assert b.ring.own.current.from_s == b.now
    assert b.open(before, a)[0] == b.open(meanwhile, a)[0] == b"x"
    if learns_by == "message":
        b.twin = wrong_record
        a.open(b.seal(a), b)
    assert a.contact(b).prekey == b.ring.own.current
    assert a.contact(b, prekey=wrong_record.prekey).prekey == b.ring.own.current  # a replay
    old = list(b.ring.own._secrets)
    for _ in range(48):
        b.tick(HOUR)
    assert not any(map(b.ring.own.secret_of, old))


@pytest.mark.parametrize(("age_s", "least"), [(2 * DAY, 2), (0, 1)])
def test_an_expired_or_weaker_prekey_does_not_replace_a_future_dated_one(age_s, least):
    a, b = Side(1), Side(2, least=least)
    replayed, a.now, b.least = b.twin.prekey, NOW + age_s, 2
    b.now += 365 * DAY
    b.start(*b.store())
    a.contact(b)
    assert a.contact(b, prekey=replayed).prekey == b.ring.own.current


def test_a_pause_ends_when_the_clock_is_set_back():
    a, b = Side(1), Side(2)
    b.twin = replace(b.twin, prekey=b"")
    a.tick(DAY)
    a.ring.offer_for(a.contact(b), a.now)
    a.ring.heard_format_1(b.address, b.twin, b"", a.now)
    assert not a.ring.offer_for(a.contact(b), a.now)
    a.tick(-DAY)
    assert a.ring.offer_for(a.contact(b), a.now)
