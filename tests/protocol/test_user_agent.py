"""What a program announces at sign-in."""

import pytest

from relay.signin.releases import outdated_refusal
from rmb_peer.protocol.user_agent import knows_partners, user_agent


def test_only_a_program_that_says_so_knows_partners():
    assert user_agent("0.1.0", partners=True) == "rmb-peer/0.1.0 (directory, partners)"
    assert knows_partners(user_agent("0.1.0", partners=True))
    assert knows_partners("rmb-peer/0.2.0 (directory, partners, more)")
    for header in (user_agent("0.1.0"), "", "rmb-peer/0.1.0", "other/1 (directory, partners)"):
        assert not knows_partners(header)


@pytest.mark.parametrize(
    ("agent", "is_rejected"),
    [
        *((agent, True) for agent in ("rmb-peer/0.1.0", user_agent("0.9.12", partners=True))),
        *((user_agent(version), False) for version in ("0.10.0", "0.40.0", "1.0.0", "10.1.0")),
        *((agent, False) for agent in ("", "other/0.1.0")),
    ],
)
def test_a_relay_rejects_only_our_own_old_releases(agent, is_rejected):
    assert (outdated_refusal(agent) is not None) == is_rejected
