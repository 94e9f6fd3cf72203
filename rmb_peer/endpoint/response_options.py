"""Remembers which received requests asked for compression or unordered delivery, so that their responses do the same.

The options are kept in memory only. After a restart, the response is sent uncompressed and in order.
"""

import hashlib

from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.drafts import Sending
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.delimited import delimited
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

    def apply(self, item: Sending) -> None:
        """If a message is a response, give it the options `compress` and `unordered` of its request."""
        message = item.message
        if self._options and message.kind == "response":
            options = self._options.get(_key(message.destination, message.uid))
            if options is not None:
                item.compress, message.unordered = options


def _key(caller: Address, uid: str) -> bytes:
    """Return the cache key of a request: a hash of the caller's address and the uid.

    Hashing fixes the key's size. The caller could make its uid and session name very long.
    """
    return hashlib.blake2b(delimited(str(caller), uid), digest_size=16).digest()
