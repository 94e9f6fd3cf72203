"""The container for the components that a relay needs to route an envelope, such as mailboxes, twin lookup and rate
limits.

All connections and all HTTP posts from other relays share it.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from relay.delivery.delivery import MailboxDelivery
from relay.delivery.passing import Passing
from relay.delivery.presence import ALONE, Presence
from relay.delivery.sender_epochs import SenderEpochs
from relay.federation.outbound.federation import Federation
from relay.limits.senders import Senders
from relay.limits.twin_rates import TwinRates
from relay.limits.windows import RateLimiter
from relay.monitoring.metrics import Metrics
from relay.routing.fair_scheduler import FairScheduler
from relay.routing.queue_loads import QueueLoads
from relay.signin.admission import AdmissionRule
from rmb_peer.protocol.pb.envelope_pb2 import Envelope
from rmb_peer.registry.lookup import TwinLookup

if TYPE_CHECKING:
    from relay.directory.border import Border


@dataclass(frozen=True, slots=True)
class Exchange:
    """The components that a relay needs to route an envelope, shared by all connections and by HTTP posts from other
    relays.

    Attributes:
        delivery: appends to mailboxes.
        lookup: resolves twin ids to records.
        domains: the normalised names of this relay.
        limiter: the fixed-window rate limits, if any.
        metrics: the counters to update.
        now_s: returns the Unix time in seconds.
        federation: forwards envelopes to other relays; `None` if disabled.
        rates: the per-twin token buckets, if any.
        presence: locates sessions that are connected to other processes.
        epochs: numbers senders as they connect, so that their envelopes do not overtake those that they stored through
            another relay process; see `SenderEpochs`.
        admission: decides which twins may have a mailbox here.
        senders: the client addresses of authenticated twins, for sender quotas.
        turns: the fair scheduler for busy senders.
        passing: the links to the other processes of this relay, if any.
        border: the border to partner networks; `None` outside a named network.
        tell: sends an error to the requester of a stored envelope that may not cross that border.
        loads: how full the mailboxes and outboxes are; without it, no envelope is deferred.
    """

    delivery: MailboxDelivery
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
    turns: FairScheduler = field(default_factory=FairScheduler)
    passing: Passing | None = None
    border: "Border | None" = None
    tell: Callable[[Envelope, str], None] = lambda envelope, text: None
    loads: QueueLoads | None = None
