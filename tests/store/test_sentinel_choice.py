"""Sentinel URLs, and the choice between the reports of several Sentinels."""

import itertools

import pytest

from rmb_peer.store.sentinel_choice import FORGET_S, GRACE_S, MINORITY_S, NEWS_S, Choice, Report
from rmb_peer.store.url import normal_url, public_url, split_primary

OLD, NEW = ("10.0.0.1", 6379), ("10.0.0.2", 6379)


def test_the_parts_of_a_url() -> None:
    """The login and database go to the primary, the Sentinel login to the Sentinels, and TLS settings to both."""
    url = "valkeys+sentinel://app:p/@#,@a,[::1]:5,b.example:7/main/2?sentinel_password=s@1&ssl_ca_certs=/ca&replicas=1"
    plain, primary = split_primary(url)
    assert plain == "rediss://app:p%2F%40%23%2C@a:26379/2?ssl_ca_certs=/ca&replicas=1"
    assert primary is not None and primary.name == "main"
    servers = ("a:26379", "[::1]:5", "b.example:7")
    assert primary.urls == tuple(f"rediss://:s%401@{server}?ssl_ca_certs=/ca" for server in servers)
    assert public_url(url) == "rediss+sentinel://a,[::1]:5,b.example:7/main/2"
    assert "s%401" not in repr(primary)
    assert split_primary(normal_url(url)) == (plain, primary)


@pytest.mark.parametrize("rest", ["a", "a/", "/main", "a,/main", "a:0/main", "a:70000/main", "::1/main", "a/main/x"])
def test_invalid_urls(rest: str) -> None:
    """The error shows the form and does not quote the URL."""
    url = f"redis+sentinel://:secret@{rest}"
    with pytest.raises(ValueError, match=r"^expected redis\+sentinel://") as caught:
        normal_url(url)
    assert "secret" not in str(caught.value) + public_url(url)


@pytest.mark.parametrize(
    ("url", "is_local"),
    [
        ("redis://localhost", True),
        ("redis://[::1]:7/1", True),
        ("redis://127.0.0.1?replicas=1", False),
        ("redis://db", False),
    ],
)
def test_which_addresses_are_watched(url: str, is_local: bool) -> None:
    """The default, one Redis on this machine, costs no further connection."""
    primary = split_primary(url)[1]
    assert primary is not None and primary.is_local is is_local


def test_the_highest_epoch_wins_in_any_order() -> None:
    """Two stale Sentinels do not outvote a current one."""
    for order in itertools.permutations(enumerate([Report(100, OLD, 1), Report(100, OLD, 1), Report(100, NEW, 2)])):
        choice = Choice(3)
        for index, report in order:
            choice.note(index, report)
        assert choice.place == NEW


def test_with_equal_epochs_the_majority_wins_in_any_order() -> None:
    """A new connection waits for the deciding report, and Sentinels that fail keep their votes."""
    for order in itertools.permutations(enumerate([Report(100, OLD), Report(100, NEW), Report(100, NEW)])):
        choice = Choice(3)
        for index, report in order:
            choice.note(index, report)
            assert choice.place == NEW or not choice.is_settled(100, 100 + GRACE_S)
        for index, report in enumerate([Report(101, OLD), Report(101), Report(101), Report(102, OLD)]):
            choice.note(index % 3, report)
            assert choice.place == NEW


def test_in_a_tie_a_sentinel_that_knows_no_other_loses() -> None:
    for order in itertools.permutations(enumerate([Report(100, OLD), Report(100, NEW, sentinels=3)])):
        choice = Choice(3)
        for index, report in order:
            choice.note(index, report)
        assert choice.place == NEW


CALM, FAILED = Report(100, OLD), Report(100)


@pytest.mark.parametrize(
    ("others", "missed_s", "waited_s", "is_ruled_out"),
    [
        ((CALM, CALM), 100, 0, True),
        ((CALM, Report(100, OLD, is_promoting=True)), 0, 5, False),
        ((CALM, Report(99, OLD)), 0, 0, False),  # it may have begun one since
        ((CALM, Report(99, OLD)), 0, MINORITY_S, True),
        ((CALM, FAILED), 100, 5, False),  # the others would not know of its failover yet
        ((CALM, FAILED), 100 - NEWS_S, 0, True),
        ((CALM, Report(100, OLD, sentinels=4)), 100, 5, False),  # the same for one that the URL omits
        ((FAILED, FAILED), 0, 5, False),  # the majority may be behind a partition
    ],
)
def test_when_a_failover_is_ruled_out(others, missed_s, waited_s, is_ruled_out) -> None:
    choice = Choice(3)
    for index, report in enumerate([CALM, *others]):
        choice.note(index, report)
    assert (choice.doubt(100, missed_s, 100 + waited_s) is None) is is_ruled_out


def test_only_a_lasting_majority_overrides_a_higher_epoch() -> None:
    """Sentinels that were reinstalled are followed in the end; one stale Sentinel never is."""
    choice = Choice(3)
    choice.note(0, Report(100, NEW, 5))
    choice.note(1, Report(101, OLD, 0))
    choice.note(2, Report(101, OLD, 0))
    choice.note(1, Report(101 + FORGET_S, OLD, 0))
    assert choice.place == NEW
    choice.note(2, Report(101 + FORGET_S, OLD, 0))
    assert choice.place == OLD


def test_how_long_a_new_connection_waits() -> None:
    """It waits longer for a majority than for the rest, and not at all for a Sentinel that has already failed."""
    choice = Choice(3)
    choice.note(0, Report(100, OLD, 1))
    assert not choice.is_settled(100, 100 + GRACE_S) and choice.is_settled(100, 100 + MINORITY_S)
    choice.note(1, Report(100, OLD, 1))
    assert not choice.is_settled(100, 100) and choice.is_settled(100, 100 + GRACE_S)
    choice.note(2, Report(90, problem="no response"))
    assert choice.is_settled(100, 100) and not choice.is_settled(101, 101)
