"""Rules for accepting envelopes that another relay sends here over a WebSocket.

They are the same as for HTTP posts (`post`), with an additional rule that preserves order.

- The destination must use this relay, and only errors may lack a twin's signature. Nothing is forwarded to a third
  relay.
- After an envelope is rejected with a retry delay (full mailbox, rate limit), later envelopes for the same twin on that
  connection are rejected too, so that they do not overtake it. The remote relay resends them in order on a new
  connection. Exceeding the rate limit blocks the envelopes for all twins in this way.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

from relay.connections.relays.post import refuse_foreign, refuse_source
from relay.limits.senders import Via
from relay.limits.twin_rates import TwinBuckets
from relay.routing.exchange import Exchange
from relay.routing.policy import Forward, Undecided
from relay.routing_rules import OFFLINE, RETRY_STORE_MS, WRONG_SOURCE, Refusal, refuse_early
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.envelope import destination_of, is_fail_fast
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.lookup_queue import LookupResult

if TYPE_CHECKING:
    from relay.directory.border import Border

PUT_OFF_MAX = 4096
"""Maximum number of destination twins that one connection from another relay tracks as blocked.

A twin is blocked after an envelope for it was temporarily rejected. Later envelopes for that twin are rejected too, so
that they do not overtake the retry. Once this many twins are blocked, all further envelopes on the connection are
rejected. The limit equals the size of the send window.
"""

BEHIND = Refusal(
    "behind", "an envelope before this one has to be sent again first, on a new link", retry_after_ms=RETRY_STORE_MS
)
"""Temporary rejection of an envelope because an earlier one was rejected and must be resent first, to keep order."""

PING_ENDS_HERE = Refusal("ping", "a ping is between a client and its own relay")
"""The rejection for a ping envelope, which is never forwarded between relays (spec rmb 6.5)."""


class RelayPolicy:
    """The rules for accepting envelopes from one WebSocket connection opened by another relay.

    They cover the rate limit, ordering, the signature and the destination.
    """

    twin = 0
    allowance: TwinBuckets | None = None
    """Always `None`: a remote relay is rate-limited as a whole, so it has no per-twin token buckets."""

    def __init__(
        self, exchange: Exchange, refuse_rate: Callable[[int], Refusal | None], via: Via | None = None
    ) -> None:
        """Create the rules for accepting envelopes on a WebSocket that another relay has just opened.

        Args:
            exchange: the components that route envelopes, such as mailbox delivery, twin lookup and metrics.
            refuse_rate: charges an envelope of the given size to the remote relay; returns a rejection if over the
                limit.
            via: the remote relay.
        """
        self.via = via
        self._exchange = exchange
        self._refuse_rate = refuse_rate
        self._deferred: set[int] = set()
        self._all_deferred = False

    def refuse(
        self, envelope: Envelope, destination: Address, size_bytes: int, now_s: int
    ) -> Refusal | Undecided | None:
        """Return the reason to reject an envelope from another relay, or `None` to accept it.

        The reasons are:

        - An earlier envelope must be resent first.
        - The remote relay exceeds its rate limit.
        - The envelope is a ping, or lacks a required signature.
        - Its source twin is suspended or deleted in the registry.
        - The envelope is tagged `fail-fast`, and its destination is offline.
        """
        exchange = self._exchange
        if exchange.border is not None and envelope.source.twin in exchange.border.guests and self._is_own():
            refusal = self._refuse_guest(exchange.border, envelope, destination)  # its partner has paid for it
        elif self._all_deferred or destination.twin in self._deferred:
            return BEHIND
        elif refusal := self._refuse_rate(size_bytes):
            self._all_deferred = True
        elif exchange.border is not None and envelope.source.twin in exchange.border.guests:
            refusal = WRONG_SOURCE
        if refusal := refusal or self._refuse_in_order(envelope, destination):
            return refusal
        if (
            is_fail_fast(envelope)
            and not exchange.delivery.connected(destination)
            and exchange.presence.peek(destination) is False
        ):
            return refuse_early(envelope, destination, now_s) or OFFLINE  # needs no registry lookup
        return None

    def _is_own(self) -> bool:
        """Return whether the remote relay has authenticated as one of this network, and still is."""
        border = self._exchange.border
        via = self.via
        return border is not None and via is not None and via.is_own and border.is_own_relay(via.name)

    def _refuse_guest(self, border: "Border", envelope: Envelope, destination: Address) -> Refusal | None:
        session = self._exchange.delivery.session(destination)
        return border.refuse_inbound(envelope, session is None or session.feed.knows_partners)

    def _refuse_in_order(self, envelope: Envelope, destination: Address) -> Refusal | None:
        if self._all_deferred or destination.twin in self._deferred:
            return BEHIND
        if envelope.WhichOneof("message") == "ping":
            return PING_ENDS_HERE
        return refuse_source(envelope, self._exchange)

    def place(self, envelope: Envelope, twin: LookupResult) -> Forward | Refusal | None:
        """Return `None` if an envelope from another relay may be stored in a local mailbox, else the rejection.

        `twin` is the result of looking up the destination in the registry. If the registry is unavailable, the envelope
        is stored, since the destination may use this relay. It is never forwarded to a third relay.
        """
        if is_fail_fast(envelope):
            return OFFLINE
        return None if isinstance(twin, RegistryUnavailable) else refuse_foreign(twin, self._exchange)

    def refused(self, envelope: Envelope, refusal: Refusal) -> None:
        """Record a rejection. If it is temporary, later envelopes for that twin on this connection are rejected too.

        This keeps them in order when the other relay resends them.
        """
        if refusal.retry_after_ms:
            self._deferred.add(destination_of(envelope).twin)
            self._all_deferred = self._all_deferred or len(self._deferred) >= PUT_OFF_MAX
