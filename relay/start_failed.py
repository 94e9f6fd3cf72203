"""The exception raised when the relay cannot start."""

from rmb_peer.protocol.errors import LocalError


class StartFailed(LocalError):
    """A startup failure of the relay; the message explains what to change."""


class NameInUse(StartFailed):
    """The network lists this relay's name with another key."""
