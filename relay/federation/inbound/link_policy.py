"""The rules for another relay that sends envelopes over its link to us: those of a post (`post`), and order.

- The destination must use this relay, and only errors may come without a twin's signature. Nothing is forwarded to a
  third relay.
- Once an envelope was refused with a time to wait (its mailbox is full, the rate is too high), later ones for the same
  twin on the same connection are refused, too: they must not overtake it. The other relay sends them again, in order,
  on a new connection. A rate that is too high concerns all twins.
"""

from collections.abc import Callable

from relay.federation.inbound.post import refuse_foreign, refuse_unsigned
from relay.limits.senders import Via
from relay.limits.twin_rates import Allowance
from relay.routing.exchange import Exchange
from relay.routing.policy import Forward
from relay.routing_rules import OFFLINE, RETRY_STORE_MS, Refusal, refuse_early
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.envelope import Envelope, destination_of, is_fail_fast
from rmb_peer.registry.base import RegistryUnavailable
from rmb_peer.registry.lookup_queue import LookupResult

PUT_OFF_MAX = 4096
"""Twins whose envelopes are refused on one connection; with more, everybody's are. As many as a window has."""

BEHIND = Refusal(
    "behind", "an envelope before this one has to be sent again first, on a new link", retry_after_ms=RETRY_STORE_MS
)
"""It would overtake one that was put off."""

PING_ENDS_HERE = Refusal("ping", "a ping is between a client and its own relay")
"""Spec rmb 6.5."""


class RelayPolicy:
    """The rules for one connection; see `SenderPolicy`."""

    allowance: Allowance | None = None
    """`refuse_rate` counts instead: the rate is that of the relay, not of a twin."""

    def __init__(
        self, exchange: Exchange, refuse_rate: Callable[[int], Refusal | None], via: Via | None = None
    ) -> None:
        """Start with a connection that was just made.

        Args:
            exchange: what all connections share.
            refuse_rate: counts an envelope of so many bytes against the rate of the other relay; says so when that is
                too high.
            via: the other relay.
        """
        self.via = via
        self._exchange = exchange
        self._refuse_rate = refuse_rate
        self._put_off: set[int] = set()
        self._all_put_off = False

    def refuse(self, envelope: Envelope, destination: Address, size_bytes: int, now_s: int) -> Refusal | None:
        """Keep the order, then the rate, then what a post has to be."""
        if self._all_put_off or destination.twin in self._put_off:
            return BEHIND
        if refusal := self._refuse_rate(size_bytes):
            self._all_put_off = True
            return refusal
        if envelope.WhichOneof("message") == "ping":
            return PING_ENDS_HERE
        if refusal := refuse_unsigned(envelope):
            return refusal
        exchange = self._exchange
        if (
            is_fail_fast(envelope)
            and not exchange.delivery.connected(destination)
            and exchange.presence.peek(destination) is False
        ):
            return refuse_early(envelope, destination, now_s) or OFFLINE  # no look-up is needed
        return None

    def place(self, envelope: Envelope, twin: LookupResult) -> Forward | Refusal | None:
        """Its mailbox here, or nowhere. While nobody can tell whose the twin is, it may well belong here."""
        if is_fail_fast(envelope):
            return OFFLINE
        return None if isinstance(twin, RegistryUnavailable) else refuse_foreign(twin, self._exchange)

    def refused(self, envelope: Envelope, refusal: Refusal) -> None:
        """Remember whose envelopes have to wait for the next connection."""
        if refusal.retry_after_ms:
            self._put_off.add(destination_of(envelope).twin)
            self._all_put_off = self._all_put_off or len(self._put_off) >= PUT_OFF_MAX
