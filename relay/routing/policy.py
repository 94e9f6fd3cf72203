"""Who may send what, and where it goes when its destination is not connected here.

`Routing` asks a policy at these two points; everything else is the same for all senders. `ClientPolicy` is for clients
that signed in; `relay.federation.inbound.link_policy` has the one for other relays. A policy does no I/O.
"""

from dataclasses import dataclass
from typing import Protocol

from relay.limits.senders import Via
from relay.limits.twin_rates import Allowance
from relay.routing.exchange import Exchange
from relay.routing_rules import (
    OFFLINE,
    RATE_LIMITED,
    WRONG_SOURCE,
    Refusal,
    is_foreign,
    lookup_failed,
    no_place,
    refuse_absent,
)
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.envelope import Envelope, is_fail_fast
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.base import RegistryUnavailable
from rmb_peer.registry.lookup_queue import LookupResult


@dataclass(frozen=True, slots=True)
class Forward:
    """The envelope goes into the outbox of one of the twin's relays.

    Attributes:
        twin: the destination.
        absent_here: the twin uses this relay, too, but is not connected here; only its other relays can help.
    """

    twin: Twin
    absent_here: bool = False


class SenderPolicy(Protocol):
    """The rules for one sender.

    Attributes:
        allowance: how fast it may send; `None` for no limit.
        via: the relay that it is; `None` for a client.
    """

    allowance: Allowance | None
    via: Via | None

    def refuse(self, envelope: Envelope, destination: Address, size_bytes: int, now_s: int) -> Refusal | None:
        """Count an envelope that came; say why this sender may not send it, if it may not."""
        ...

    def place(self, envelope: Envelope, twin: LookupResult) -> Forward | Refusal | None:
        """Say where an envelope goes when its destination is connected to no process; `None` for its mailbox here.

        Args:
            envelope: it.
            twin: the record of the destination, `None` if it has none, or why nobody knows.
        """
        ...

    def refused(self, envelope: Envelope, refusal: Refusal) -> None:
        """An envelope that was read is refused, now or after waiting."""
        ...


class ClientPolicy:
    """The rules for a client that signed in (spec rmb 6.3, 6.4)."""

    via: Via | None = None

    def __init__(self, owner: Address, exchange: Exchange) -> None:
        """Start for a session that has just signed in.

        Args:
            owner: who signed in.
            exchange: what all sessions share.
        """
        self.allowance = None if exchange.rates is None else exchange.rates[owner.twin]
        self._twin, self._session = owner
        self._limiter = exchange.limiter
        self._domains = exchange.domains
        self._federation = exchange.federation
        self._admission = exchange.admission

    def refuse(self, envelope: Envelope, destination: Address, size_bytes: int, now_s: int) -> Refusal | None:
        """Steps 3 and 4 of spec rmb 6.3. An envelope without a source has twin 0, which nobody signs in as."""
        limiter = self._limiter
        if limiter is not None and not limiter.unlimited and not limiter.allow(self._twin, size_bytes, now_s):
            return RATE_LIMITED
        source = envelope.source
        if source.twin != self._twin or (source.connection if source.HasField("connection") else None) != self._session:
            return WRONG_SOURCE
        return None

    def place(self, envelope: Envelope, twin: LookupResult) -> Forward | Refusal | None:
        """Steps 2 to 5 of spec rmb 6.4.

        A twin of this relay that is absent may be at another relay of its record (spec rmb 10.8). Only `fail-fast`
        envelopes go there: that relay delivers them or says no, and neither stores them nor hands them on.
        """
        if isinstance(twin, RegistryUnavailable):
            return lookup_failed(twin.detail)
        federation = self._federation
        if federation is not None and twin is not None and is_foreign(twin, self._domains):
            return Forward(twin)
        refusal = refuse_absent(twin, self._domains, is_fail_fast(envelope))
        if refusal is None and twin is not None and not self._admission.has_place(twin.id):
            return no_place(twin.id)
        if federation is None or twin is None or refusal is not OFFLINE:
            return refusal
        return Forward(twin, absent_here=True) if len(twin.relays) > 1 and federation.reaches(twin) else refusal

    def refused(self, envelope: Envelope, refusal: Refusal) -> None:
        """Nothing follows from it for later envelopes."""
