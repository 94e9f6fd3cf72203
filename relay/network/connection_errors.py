"""Describes a failed connection to another relay, without naming settings that only a site has."""

from rmb_peer.runtime.network.failures import RELAY_ADVICE, why_unreachable
from rmb_peer.runtime.network.relay_trust import RelayTrust, mismatch_behind


def why_relay_is_unreachable(error: BaseException) -> str:
    """Return the reason for a connection error, and what a relay's operator can do about an unknown CA."""
    return "its TLS key is not the pinned one" if mismatch_behind(error) else why_unreachable(error, RELAY_ADVICE)


class PeerTrust(RelayTrust):
    """A relay's trust in another relay of its network."""

    def failure_text(self, url: str, error: BaseException) -> str:
        return f"{url} did not answer: {why_relay_is_unreachable(error)}"
