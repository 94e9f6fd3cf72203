"""Sender policies: which envelopes a sender may send, and where they go if the destination is not connected here.

`Routing` consults a policy for these two decisions; everything else is the same for all senders. `ClientPolicy` is for
authenticated clients; `relay.connections.relays.link_policy` has the one for other relays. A policy performs no I/O.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Protocol

from relay.limits.senders import Via
from relay.limits.twin_rates import TwinBuckets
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
from rmb_peer.protocol.envelope import is_fail_fast
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.lookup_queue import LookupResult

NO_FEDERATION = Refusal("foreign", "the destination is a partner's site: this relay does not forward to other relays")


@dataclass(frozen=True, slots=True)
class Forward:
    """Routing decision to put an envelope in the outbox for one of the destination twin's relays.

    Attributes:
        twin: the destination.
        absent_here: the twin also uses this relay but is not connected here, so only its other relays qualify.
    """

    twin: Twin
    absent_here: bool = False


@dataclass(frozen=True, slots=True)
class Undecided:
    """A policy's answer about an envelope whose order does not matter: `decide` has to ask Redis first."""

    decide: Callable[[], Awaitable[Refusal | None]]


class SenderPolicy(Protocol):
    """Interface for the authorisation and routing rules of one sender.

    Attributes:
        allowance: the sender's rate limit; `None` for no limit.
        via: the sending relay; `None` for a client.
        twin: the sending client; 0 for a relay.
    """

    twin: int
    allowance: TwinBuckets | None
    via: Via | None

    def refuse(
        self, envelope: Envelope, destination: Address, size_bytes: int, now_s: int
    ) -> Refusal | Undecided | None:
        """Charge an envelope to the sender's rate limit; return a `Refusal` if it may not be sent, otherwise `None`."""
        ...

    def place(self, envelope: Envelope, twin: LookupResult) -> Forward | Refusal | None:
        """Decide the route of an envelope whose destination is not connected: forward, reject, or `None` to store it.

        Args:
            envelope: the envelope.
            twin: the destination's record, `None` if it has none, or the lookup error.
        """
        ...

    def refused(self, envelope: Envelope, refusal: Refusal) -> None:
        """Record that the relay rejected an envelope of this sender.

        An implementation may then also reject the sender's later envelopes, so that they do not overtake the rejected
        envelope.
        """
        ...


class ClientPolicy:
    """The routing rules for an authenticated client's envelopes (spec rmb 6.3, 6.4).

    They enforce the client's rate limit and source address. They also choose the route if the destination is not
    connected.
    """

    via: Via | None = None

    def __init__(self, owner: Address, exchange: Exchange) -> None:
        self.allowance = None if exchange.rates is None else exchange.rates[owner.twin]
        self.twin, self._session = owner
        self._limiter = exchange.limiter
        self._exchange = exchange

    def refuse(self, envelope: Envelope, destination: Address, size_bytes: int, now_s: int) -> Refusal | None:
        """Return a `Refusal` if the rate limit is exceeded or the envelope's source is not this session.

        See spec rmb 6.3, steps 3 and 4. An envelope without a source has twin 0, which matches no session.
        """
        limiter = self._limiter
        if limiter is not None and not limiter.unlimited and not limiter.allow(self.twin, size_bytes, now_s):
            return RATE_LIMITED
        source = envelope.source
        if source.twin != self.twin or (source.connection if source.HasField("connection") else None) != self._session:
            return WRONG_SOURCE
        return None

    def place(self, envelope: Envelope, twin: LookupResult) -> Forward | Refusal | None:
        """Decide whether to forward, reject or store (`None`) an envelope for a twin that is not connected here.

        See spec rmb 6.4, steps 2-5. A twin may use both this relay and others, and be connected to one of the others
        (spec rmb 10.8). For such a twin, only envelopes tagged `fail-fast` are forwarded. The other relay delivers or
        rejects those at once, and never stores or forwards them. The rest is stored; see `SessionSearch`.
        """
        border = self._exchange.border
        if border is not None and envelope.destination.twin in border.guests:
            if self._exchange.federation is None:
                return NO_FEDERATION
            return border.refuse_outbound(envelope) or Forward(border.route(envelope.destination.twin))
        return place_absent(self._exchange, envelope, twin)

    def refused(self, envelope: Envelope, refusal: Refusal) -> None:
        """Do nothing when the relay rejects an envelope of this client: its later envelopes are routed as usual."""


def place_absent(exchange: Exchange, envelope: Envelope, twin: LookupResult) -> Forward | Refusal | None:
    """Decide the route of an envelope for a twin of the own registry; see `ClientPolicy.place`."""
    admission = exchange.admission
    domains = exchange.domains
    federation = exchange.federation
    if admission.has_directory and admission.is_shut_out(envelope.destination.twin):
        return no_place(envelope.destination.twin)
    if isinstance(twin, RegistryUnavailable):
        return lookup_failed(twin.detail)
    if federation is not None and twin is not None and is_foreign(twin, domains):
        return no_place(twin.id) if admission.is_shut_out(twin.id, elsewhere=True) else Forward(twin)
    refusal = refuse_absent(twin, domains, is_fail_fast(envelope))
    if refusal is None and twin is not None and not admission.has_place(twin.id):
        return no_place(twin.id)
    if federation is None or twin is None or refusal is not OFFLINE:
        return refusal
    return Forward(twin, absent_here=True) if len(twin.relays) > 1 and federation.reaches(twin) else refusal
