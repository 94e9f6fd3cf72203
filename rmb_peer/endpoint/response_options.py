"""Remembers which received requests asked for compression or unordered delivery, so that their responses do the same.

The options are kept in memory only. After a restart, the response is sent uncompressed and in order.
"""

import hashlib

from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.sender import Draft
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.delimited import delimited
from rmb_peer.protocol.envelope import destination_of
from rmb_peer.runtime.lru import Lru

REQUESTS_MAX = 10_000
"""Maximum number of received requests whose options `compress` and `unordered` are remembered; about 2 MB.

It equals the capacity of a service's list.
"""


class ResponseOptions:
    """Remembers the options `compress` and `unordered` of received requests, to apply them to the responses.

    It is an LRU cache, keyed by caller and correlation id.
    """

    def __init__(self) -> None:
        self._options: Lru[bytes, tuple[bool, bool]] = Lru(REQUESTS_MAX)

    def remember(self, request: Arrival) -> None:
        """Remember whether a verified request asks for a compressed response or for unordered delivery."""
        options = request.box is not None and request.box.compress_response, request.envelope.unordered
        if any(options):
            self._options.put(_key(request.source, request.envelope.uid), options)

    def applied(self, draft: Draft) -> Draft:
        """Apply a request's options `compress` and `unordered` to its outgoing response, and return the response.

        Any other message is returned unchanged.
        """
        envelope = draft.envelope
        if not self._options or not envelope.HasField("response"):
            return draft
        options = self._options.get(_key(destination_of(envelope), envelope.uid))
        if options is None:
            return draft
        compress, envelope.unordered = options
        return draft._replace(compress=compress)


def _key(caller: Address, uid: str) -> bytes:
    """Return the cache key of a request: a hash of the caller's address and the uid.

    Hashing fixes the key's size. The caller could make its uid and session name very long.
    """
    return hashlib.blake2b(delimited(str(caller), uid), digest_size=16).digest()
