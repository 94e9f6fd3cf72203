"""Definitions shared by the ways in which bridges reach each other: the prefix of their RPC command names, and the
error for a key that belongs to no twin.
"""

from rmb_peer.protocol.errors import OtherError

PREFIX = "bridge."
"""Common prefix of all bridge commands."""


class UnknownAccount(OtherError):
    """The registry has no twin with this key as its account."""
