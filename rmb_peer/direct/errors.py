"""Errors of direct links."""

from rmb_peer.direct.core.peers import peer_name
from rmb_peer.protocol.errors import LocalError, NoAnswer


class NoDirectLink(LocalError):
    """There is no direct link to the peer, or the link broke. The request can be retried through relays."""

    code = 503


class NoAnswerInTime(NoAnswer):
    """The direct link is up, but the peer did not respond within the timeout."""

    def __init__(self, peer: int, timeout_s: float) -> None:
        LocalError.__init__(self, f"no answer from {peer_name(peer)} within {timeout_s:g} s")


class CannotListen(LocalError):
    """The socket for direct links cannot be opened with these settings. The message says what to change."""
