"""Copies of a directory converge, and never undo a removal, whatever happens to the changes and to the primary."""

import random

import pytest

from rmb_peer.protocol.directory.entry import digest_of
from rmb_peer.protocol.directory.facts import SITES, Membership, Primary, Removal, Site, group_channel, sign_fact
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.state import Directory
from tests.support.directory import GROUPS, NAMES, NETWORK, TWINS, entry, key_of, random_fact
from tests.support.seeds import mostly_slow

CHANNELS = (COMMON, SITES, *map(group_channel, GROUPS))
RELAYS = 3


def entries_of(copy):
    return [one for channel in CHANNELS for one in copy.entries(channel)]


def shown(copy):
    """Everything that a program can learn from a copy."""
    return (
        (copy.primary, copy.relays, copy.retired, copy.removed, copy.suspended, copy.latest),
        [(copy.site(twin), copy.name_of(twin), copy.groups_of(twin), copy.is_excluded(twin)) for twin in TWINS],
        [copy.holder(name) for name in NAMES],
        [copy.digest(channel) for channel in CHANNELS],
    )


class Network:
    """Three relays with wrong clocks, and two gateways, which are never restored."""

    def __init__(self, rng):
        self.rng = rng
        self.sent = [entry(Primary("acme", key_of(0)))]
        self.copies = [Directory(self.sent) for _ in range(RELAYS + 2)]
        self.backups = [list(self.sent) for _ in range(RELAYS)]
        self.clocks = [rng.choice((0, 1e6, 2e6)) for _ in range(RELAYS)]
        self.promotions = 0

    def write(self, relay, fact, version):
        self.sent.append(signed := sign_fact(NETWORK, fact, version))
        assert self.copies[relay].merge(signed), "a change must take effect where it is made"

    def step(self):
        rng, relay = self.rng, self.rng.randrange(RELAYS)
        copy, now_s, action = self.copies[relay], self.clocks[relay], rng.random()
        self.clocks[relay] += rng.choice((0, 0, 0.001, 5))
        if action < 0.45:
            if copy.primary.relay == key_of(relay):
                self.write(relay, random_fact(rng), copy.latest.next(now_s))
        elif action < 0.88:  # most entries are lost, and the others arrive late, twice and in any order
            receiver = rng.choice(self.copies)
            for one in rng.choices(self.sent, k=4):
                receiver.merge(one)
        elif action < 0.92:
            self.backups[relay] = entries_of(copy)
        elif action < 0.96:
            self.copies[relay] = Directory(self.backups[relay])
            return relay
        else:
            self.promotions += 1
            self.write(relay, Primary("acme", key_of(relay), copy.latest.sequence), copy.latest.promoted(now_s))
        return None

    def exchange(self):
        """Each copy compares its digests with those of its neighbour, and takes the channels that differ."""
        for at in range(2 * len(self.copies)):
            source, target = (self.copies[(at + step) % len(self.copies)] for step in (0, 1))
            for channel in CHANNELS:
                if source.digest(channel) != target.digest(channel):
                    for one in source.entries(channel):
                        target.merge(one)


@pytest.mark.parametrize("seed", mostly_slow(range(40), 2))
def test_copies_converge_and_a_removal_is_never_undone(seed):
    network = Network(random.Random(seed))
    known = [set() for _ in network.copies]
    for _ in range(400):
        if (restored := network.step()) is not None:
            known[restored] = set()
        for copy, removed in zip(network.copies, known, strict=True):
            assert all(copy.is_excluded(twin) and copy.site(twin) is None for twin in removed)
            removed.update(copy.removed)
    held = [one for copy in network.copies for one in entries_of(copy)]
    network.exchange()
    network.rng.shuffle(held)
    for copy in network.copies:
        assert shown(copy) == shown(Directory(held))
        assert set(copy.removed) == set().union(*known)
        assert [copy.digest(one) for one in CHANNELS] == [digest_of(copy.entries(one)) for one in CHANNELS]
        names = [name for twin in TWINS if (name := copy.name_of(twin))]
        assert len(names) == len(set(names))
    assert network.promotions and len(network.sent) > 40


def test_a_promoted_relay_wins_over_later_changes_of_the_old_primary_except_removals():
    unseen = [entry(Membership(1, "shops"), 90), entry(Removal(2, (key_of(2),)), 91)]
    promoted = [entry(Primary("acme", key_of(1), 10), 11, 2), entry(Site(2, key_of(2), "porto"), 12, 2)]
    promoted.append(override := entry(Membership(1, "shops", False), 13, 2))
    copy = Directory([*unseen, *promoted])
    assert (copy.groups_of(1), copy.site(2), copy.holder("porto")) == ([], None, None)
    assert copy.drops(unseen[0], override)
    assert not copy.drops(entry(Membership(1, "shops"), 10), override)


def test_a_name_that_two_primaries_gave_away_belongs_to_the_later_site():
    copy = Directory([entry(Site(1, key_of(1), "porto"), 90), entry(Site(2, key_of(2), "porto"), 11, 2)])
    assert (copy.holder("porto"), copy.name_of(1), copy.name_of(2)) == (2, None, "porto")
