"""The error for invalid data from another bridge."""

from rmb_peer.protocol.errors import PeerError


class BadRecord(PeerError):
    """Error for a bridged message, request or response that is malformed or has an invalid signature."""

    code = 400
