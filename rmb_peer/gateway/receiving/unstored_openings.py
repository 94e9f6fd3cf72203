"""Opens TCP connections while Redis stores nothing, so that an operator can log in and free the disk.

A challenge replaces the deduplication key. The service gets a random uid, which the caller's frames must repeat, and
a `time` of 0, so that it connects to its server only after such a frame.
"""

import secrets
import time
from collections.abc import Callable
from contextlib import suppress

import orjson

from rmb_peer.connections.core.frames import FRESH_S, decode_opening, encode_opening, fresh_for_s
from rmb_peer.connections.pipes import PROTOCOL
from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.endpoint.checks import Arrival
from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.gateway.receiving.incoming_openings import IncomingOpenings, is_opening
from rmb_peer.protocol.names import BUILTIN_PREFIX, DURABLE_COMMAND
from rmb_peer.queues.codec import base64_text
from rmb_peer.runtime.lru import Lru

HOLD_S_MAX = 20.0
"""Seconds by which a caller's clock may be ahead. Its opening waits that long, and by default expires after 30 s."""

REMEMBERED_MAX = 4096
"""Number of openings whose copies are dropped. A forgotten one gets another challenge."""

_AHEAD = 503, "the site can store nothing now, and its clock is behind the caller's: correct the wrong clock"
_UID_CHARS = 36


class UnstoredOpenings:
    """Passes openings to the services on the socket without writing to Redis."""

    def __init__(self, endpoint: Endpoint, openings: IncomingOpenings, cannot_save: Callable[[], bool]) -> None:
        """`cannot_save` returns whether Redis rejects all writes, because it cannot write to its disk."""
        self.cannot_save = cannot_save
        self._endpoint = endpoint
        self._openings = openings
        self._seen: Lru[tuple[int, bytes], bool] = Lru(REMEMBERED_MAX)
        endpoint.sheds = self._sheds

    def takes(self, arrival: Arrival) -> bool:
        """Return whether a message opens a TCP connection to a service on the socket."""
        if is_opening(arrival) and self._openings.is_served(arrival.command):
            with suppress(ValueError):
                return decode_opening(arrival.payload)[1] == PROTOCOL
        return False

    def hand_over(self, arrival: Arrival, entry: bytes) -> None:
        """Pass on an opening that `takes` accepts. `entry` is what the service's list would have held.

        It waits until it is no longer fresh: a later gateway that can store it would let a replay connect at once.
        """
        id_, protocol = decode_opening(arrival.payload)
        key = arrival.source.twin, id_
        hold_s = fresh_for_s(arrival.payload, time.time())
        if self._seen.get(key):
            self._endpoint.counts["repeated"] += 1
        elif hold_s > HOLD_S_MAX + FRESH_S:
            self._endpoint.refuse(ErrorAnswer(*_AHEAD), arrival.envelope)
        else:
            self._seen.put(key, True)
            self._endpoint.counts["opened unstored"] += 1
            fields = orjson.loads(entry)
            fields.pop("json", None)
            fields["ref"] = f"{arrival.uid[:_UID_CHARS]}.{secrets.token_hex(16)}"
            fields["dat"] = base64_text.encode(encode_opening(id_, protocol, 0))
            self._openings.hand_over_after(hold_s, arrival.envelope, orjson.dumps(fields))

    def _sheds(self, request: Arrival) -> bool:
        """Return whether a request would wait for Redis, in the part of the relay's window that connections need."""
        is_stored = request.command == DURABLE_COMMAND or not request.command.startswith(BUILTIN_PREFIX)
        return self.cannot_save() and is_stored and self._openings.is_served() and not self.takes(request)
