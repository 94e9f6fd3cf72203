"""Why a question is not answered; the asker is told."""

from rmb_peer.protocol.errors import PeerError


class NotReadable(PeerError):
    """The asker may not read this."""

    code = 403


class NotPublished(PeerError):
    """Nothing like that is published here."""

    code = 404


class OriginAway(PeerError):
    """The publisher's own server, stream or bucket is away; asking again later may help."""

    code = 503


class RequestTooLarge(PeerError):
    """The request exceeds the size limit."""

    code = 413


class TooManyRequests(PeerError):
    """The peer has too many open requests."""

    code = 429


Readers = frozenset[int] | None
"""Twins that may read; nothing means everybody who reaches us."""
