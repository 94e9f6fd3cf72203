"""What a program announces at sign-in."""

from rmb_peer.protocol.user_agent import knows_partners, user_agent


def test_only_a_program_that_says_so_knows_partners():
    assert user_agent("0.1.0", partners=True) == "rmb-peer/0.1.0 (directory, partners)"
    assert knows_partners(user_agent("0.1.0", partners=True))
    assert knows_partners("rmb-peer/0.2.0 (directory, partners, more)")
    for header in (user_agent("0.1.0"), "", "rmb-peer/0.1.0", "other/1 (directory, partners)"):
        assert not knows_partners(header)
