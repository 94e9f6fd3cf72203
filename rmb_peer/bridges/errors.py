"""Errors that a bridge returns to the peer whose request it rejects."""

from rmb_peer.protocol.errors import PeerError
from rmb_peer.protocol.live_sets import TwinSet


class NotReadable(PeerError):
    """The requesting peer is not allowed to read the stream or bucket."""

    code = 403


class NotPublished(PeerError):
    """The requested subjects, stream or bucket are not published by this bridge."""

    code = 404


class OriginAway(PeerError):
    """The publisher's server, stream or bucket is unavailable; a later retry may succeed."""

    code = 503


class RequestTooLarge(PeerError):
    """The request exceeds the size limit."""

    code = 413


class TooManyRequests(PeerError):
    """Error for a peer that has exceeded its quota of requests in progress at this bridge."""

    code = 429


Readers = frozenset[int] | TwinSet | None
"""The twins that may read a stream or bucket that this bridge offers; `None` allows every peer that can reach it."""
