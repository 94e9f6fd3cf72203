"""The choice of a site's relays from a directory, and of those that its record lists."""

import random
from collections import Counter

import pytest

from rmb_peer.protocol.directory.facts import Relay, Retirement
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.names import RELAYS_MAX, relay_of_url
from rmb_peer.transport.relay_choice import NetworkRelays, choose_relays, choose_spare, listed_urls, names_to_list
from tests.support.directory import entry, key_of


def relay(name, *aliases, key=None):
    return Relay(key_of(ord(key or name)), f"wss://{name}", None, aliases)


def network(*facts):
    return NetworkRelays(Directory(entry(fact) for fact in facts))


def urls(names):
    return [f"wss://{name}" for name in names]


MOVED_AND_RETIRED = network(relay("m", "a"), relay("b"), relay("c"), relay("r", "q"), Retirement(key_of(ord("r"))))


@pytest.mark.parametrize(
    ("configured", "count", "chosen"),
    [("ab", 2, "mb"), ("am", 0, "m"), ("rb", 0, "b"), ("q", 0, ""), ("cba", 2, "cbm"), ("x", 2, "x"), ("b", 1, "b")],
)
def test_configured_relays_come_first_at_their_present_address(configured, count, chosen):
    assert choose_relays(MOVED_AND_RETIRED, urls(configured), 7, count) == urls(chosen)


def test_a_new_relay_at_the_address_of_a_retired_one_is_used():
    relays = network(relay("a"), Retirement(key_of(ord("a"))), relay("a", key="n"))
    assert choose_relays(relays, urls("a"), 7, 2) == urls("a")


def test_tls_is_gained_but_never_given_up_at_one_address():
    assert choose_relays(network(relay("a")), ["ws://a"], 7, 2) == ["wss://a"]
    assert choose_relays(network(Relay(key_of(1), "ws://a")), ["wss://a"], 7, 2) == ["wss://a"]


def test_sites_spread_evenly_and_move_only_to_a_new_relay():
    before, after = network(*map(relay, "abcd")), network(*map(relay, "abcde"))
    rng, seconds = random.Random(1), Counter()
    for twin in (rng.randrange(2**24, 2**31) for _ in range(300)):
        old, new = (choose_relays(relays, urls("a"), twin, 2) for relays in (before, after))
        assert new in (old, urls("ae"))
        assert len(choose_relays(after, urls("a"), twin, 9)) == RELAYS_MAX
        seconds[new[1]] += 1
    assert set(seconds) == set(urls("bcde"))
    assert min(seconds.values()) > 50


def test_spares_are_tried_in_turn_once_all_relays_in_use_are_unreachable():
    relays, in_use = network(*map(relay, "abcd")), urls("ab")
    assert choose_spare(relays, in_use, 7, {"wss://a": 0}) is None
    failed, tried = dict.fromkeys(in_use, 0), []
    for now_s in range(1, 5):
        tried.append(choose_spare(relays, in_use, 7, failed))
        failed[tried[-1]] = now_s
    assert sorted(tried[:2]) == urls("cd")
    assert tried[2:] == tried[:2]


def test_listed_relays_are_found_by_former_names():
    assert listed_urls(MOVED_AND_RETIRED, set("arx"), urls("m")) == urls("mx")
    assert listed_urls(MOVED_AND_RETIRED, set("cx"), urls("b")) == urls("c")


@pytest.mark.parametrize(
    ("listed", "wanted", "connected", "names"),
    [
        ("b", "bc", "b", "b"),
        ("b", "bc", "bc", "bc"),
        ("bc", "bc", "", "bc"),
        ("ab", "mb", "b", "ab"),
        ("ab", "mb", "m", "mb"),
        ("bc", "bm", "bc", "bc"),
        ("bc", "bm", "bcm", "bm"),
        ("bc", "b", "c", "bc"),
        ("rb", "bc", "b", "b"),
        ("r", "b", "", "r"),
    ],
)
def test_a_record_lists_a_relay_once_it_is_connected(listed, wanted, connected, names):
    assert names_to_list(MOVED_AND_RETIRED, set(listed), urls(wanted), urls(connected)) == set(names)


def test_a_record_stays_valid_and_settles_in_one_step():
    rng, relays = random.Random(2), network(*map(relay, "bcdefg"), relay("m", "a"))
    for _ in range(300):
        listed = set(rng.sample("abcdefgx", rng.randint(1, RELAYS_MAX)))
        wanted = urls(rng.sample("mbcdefg", rng.randint(1, RELAYS_MAX + 1)))
        connected = [url for url in wanted if rng.random() < 0.5]
        names = names_to_list(relays, listed, wanted, connected)
        assert 1 <= len(names) <= RELAYS_MAX
        assert names <= listed | set(map(relay_of_url, connected))
        assert not connected or names & set(map(relay_of_url, connected))
        assert names_to_list(relays, names, wanted, connected) == names
