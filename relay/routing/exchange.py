"""What all connections, and the posts of other relays, share."""

from collections.abc import Callable
from dataclasses import dataclass, field

from relay.delivery.delivery import Delivery
from relay.delivery.presence import ALONE, Presence
from relay.delivery.sender_epochs import SenderEpochs
from relay.federation.outbound.federation import Federation
from relay.limits.senders import Senders
from relay.limits.twin_rates import TwinRates
from relay.limits.windows import RateLimiter
from relay.monitoring.metrics import Metrics
from relay.routing.fair_scheduler import Turns
from relay.signin.admission import AdmissionRule
from rmb_peer.registry.lookup import TwinLookup


@dataclass(frozen=True, slots=True)
class Exchange:
    """What all connections, and the posts of other relays, share.

    Attributes:
        delivery: the way into mailboxes.
        lookup: who is twin N.
        domains: the names of this relay, normalised.
        limiter: rate limits, if there are any.
        metrics: counts.
        now_s: Unix seconds.
        federation: the way to other relays; `None` for none.
        rates: how fast twins may send, if that is limited.
        presence: where sessions are that are not connected to this process.
        epochs: numbers senders that may have come from another process.
        admission: who may have a mailbox here.
        senders: where the twins that signed in here come from.
        turns: of senders that are busy.
    """

    delivery: Delivery
    lookup: TwinLookup
    domains: frozenset[str]
    limiter: RateLimiter | None
    metrics: Metrics
    now_s: Callable[[], float]
    federation: Federation | None = None
    rates: TwinRates | None = None
    presence: Presence = ALONE
    epochs: SenderEpochs = field(default_factory=SenderEpochs)
    admission: AdmissionRule = field(default_factory=AdmissionRule)
    senders: Senders = field(default_factory=Senders)
    turns: Turns = field(default_factory=Turns)
