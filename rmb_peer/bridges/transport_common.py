"""The command prefix and the lookup error shared by `transport` and its implementations."""

from rmb_peer.protocol.errors import OtherError

PREFIX = "bridge."
"""Common prefix of all bridge commands."""


class UnknownAccount(OtherError):
    """The registry has no twin with this key as its account."""
