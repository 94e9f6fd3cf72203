"""What a program announces at sign-in."""

import pytest

from relay.directory.contacts import version_in
from rmb_peer.protocol.user_agent import follows_keys, knows_partners, user_agent


def test_only_a_program_that_says_so_knows_partners():
    assert user_agent("0.1.0", partners=True) == "rmb-peer/0.1.0 (directory, partners)"
    assert knows_partners(user_agent("0.1.0", partners=True))
    assert knows_partners("rmb-peer/0.2.0 (directory, partners, more)")
    for header in (user_agent("0.1.0"), "", "rmb-peer/0.1.0", "other/1 (directory, partners)"):
        assert not knows_partners(header)


@pytest.mark.parametrize(
    ("version", "follows"),
    [("0.1.0", False), ("0.4.10", False), ("0.5.0", True), ("0.10.0", True), ("0.40.0", True), ("10.1.0", True)],
)
def test_a_version_is_read_as_numbers_of_any_length(version, follows):
    header = user_agent(version, partners=True)
    assert (version_in(header), follows_keys(header)) == (version, follows)
