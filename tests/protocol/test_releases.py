"""Which releases work together with this one."""

import pytest

from relay.signin.releases import outdated_refusal
from rmb_peer.protocol.user_agent import user_agent


@pytest.mark.parametrize(
    ("agent", "is_rejected"),
    [
        *((agent, True) for agent in ("rmb-peer/0.1.0", user_agent("0.10.2", partners=True))),
        *((user_agent(version), False) for version in ("0.11.0", "0.100.0", "1.0.0", "10.1.0")),
        *((agent, False) for agent in ("", "other/0.1.0")),
    ],
)
def test_a_relay_rejects_only_our_own_old_releases(agent, is_rejected):
    assert (outdated_refusal(agent) is not None) == is_rejected
