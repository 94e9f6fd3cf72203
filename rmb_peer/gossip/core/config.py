"""Every number of the protocol with its source.

All nodes of a topic are assumed to share one profile; nothing is negotiated (spec gossip 1). "Measured" means: chosen
with the simulator, see DESIGN.md. "Estimate" means: plausible, and checked in simulations only as part of the whole.
"""

from dataclasses import dataclass, field

GATEWAY_MESSAGE_BYTES_MAX = 16 * 1024
"""Largest message among gateways. Relays carry more, but every neighbor may send it once more than needed."""


@dataclass(frozen=True, slots=True)
class MembershipConfig:
    """HyParView (spec gossip 2.1). All defaults but the durations come from the paper.

    Attributes:
        active_capacity: most peers in the active view.
        passive_capacity: most peers in the passive view.
        active_walk_ttl: initial ttl of a ForwardJoin (ARWL).
        passive_walk_ttl: ttl at which a hop stores the newcomer in its passive view (PRWL).
        shuffle_walk_ttl: initial ttl of a Shuffle.
        shuffle_active: active peers put in a Shuffle.
        shuffle_passive: passive peers put in a Shuffle.
        shuffle_interval_s: period of the shuffle timer.
        neighbor_timeout_s: wait for the answer to a request for a link.
    """

    active_capacity: int = 5
    passive_capacity: int = 30
    active_walk_ttl: int = 6
    passive_walk_ttl: int = 3
    shuffle_walk_ttl: int = 6
    shuffle_active: int = 3
    shuffle_passive: int = 4
    shuffle_interval_s: float = 60.0
    neighbor_timeout_s: float = 1.0


@dataclass(frozen=True, slots=True)
class BroadcastConfig:
    """What is remembered of messages (spec gossip 2.2).

    Attributes:
        payload_retention_s: how long a payload can be sent again.
        id_retention_s: how long the hash of a payload is remembered, on iroh-gossip's wire.
        evict_interval_s: period of the sweep.
    """

    payload_retention_s: float = 600.0
    id_retention_s: float = 90.0
    evict_interval_s: float = 1.0


@dataclass(frozen=True, slots=True)
class LinkConfig:
    """Liveness and round trips.

    Attributes:
        heartbeat_s: a neighbor that was silent for this long is pinged. Estimate.
        probe_s: an unanswered ping is repeated after this time, or after three round trips if that is longer. Estimate.
        probes: so many pings without an answer, and the neighbor is gone. With a message loss of 20 % a live one is
            given up once in 500 suspicions: (1 - 0.8 * 0.8) ** 6.
        rtt_guess_s: round trip of a peer that was not measured yet. Estimate.
        rtt_max_s: longer ones count as this much, so that no timer grows without bound. Estimate.
        tick_lonely_s: how often to look for something to do without any neighbor. Estimate.
        tick_busy_s: how often to look while something is waiting (a join, a suspicion, a free place).
        tick_idle_s: how often to look otherwise; half of `heartbeat_s`.
        rtt_min_s: shorter round trips count as this much.
    """

    heartbeat_s: float = 10.0
    probe_s: float = 1.0
    probes: int = 6
    rtt_guess_s: float = 0.25
    rtt_max_s: float = 2.0
    tick_lonely_s: float = 0.2
    tick_busy_s: float = 1.0
    tick_idle_s: float = 5.0
    rtt_min_s: float = 0.0


@dataclass(frozen=True, slots=True)
class ContactConfig:
    """Coming back from isolation and partition. Estimates, checked with partitions of up to two hours.

    Attributes:
        retry_first_s: a join without result is repeated after this time, then after twice as long, and so on.
        retry_max_s: longest time between two attempts.
        recontact_s: how often one of the lost peers is tried.
        lost_max: lost peers remembered.
        lost_for_s: how long.
        bootstrap_max: bootstrap peers remembered.
        refused_for_s: a peer that refused is not asked again for this long, unless we are alone.
        joins_per_s: newcomers that may displace a neighbor; others are only passed on (W5).
        joins_burst: so many at once.
    """

    retry_first_s: float = 0.5
    retry_max_s: float = 60.0
    recontact_s: float = 60.0
    lost_max: int = 64
    lost_for_s: float = 7 * 86400.0
    bootstrap_max: int = 32
    refused_for_s: float = 20.0
    joins_per_s: float = 20.0
    joins_burst: int = 2000


@dataclass(frozen=True, slots=True)
class TreeConfig:
    """How the tree is shaped.

    Attributes:
        eager_at_start: a new link begins eager only while there are fewer eager ones than this. Measured.
        graft_first_rtts: first Graft after so many of the longest round trip to a neighbor. Measured.
        graft_next_rtts: next attempt after so many round trips to the peer that was asked. Measured.
        announce_rtts: announcements wait for so many mean round trips, to be batched, and to be spared where the
            other announces first. Measured.
        wait_min_s: lower bound of these waits.
        wait_max_s: upper bound of these waits.
        announce_late_rtts: of the two ends of a lazy link one waits for so many more. Measured.
        prune_watch_rtts: while several messages are on their way, duplicates are watched for so many of the longest
            round trip to a neighbor before they prune. Measured.
        prune_quiet_rtts: after that, duplicates mean nothing for so long: they were sent before. Measured.
        graft_every: while the tree works for other messages, one of so many Grafts is one; the others only fetch.
        graft_tries: Grafts for one payload before repair has to find it.
        patience_s: for drivers whose links queue up under load. While the tree brings other messages, one that is
            missing is waited for so long, up to twice that; and what was sent before a Prune does not undo it.
            Measured.
    """

    eager_at_start: int = 5
    graft_first_rtts: float = 2.0
    graft_next_rtts: float = 1.5
    announce_rtts: float = 0.5
    announce_late_rtts: float = 1.5
    prune_watch_rtts: float = 3.0
    prune_quiet_rtts: float = 2.0
    wait_min_s: float = 0.02
    wait_max_s: float = 3.0
    graft_tries: int = 12
    graft_every: int = 16
    patience_s: float = 0.0


@dataclass(frozen=True, slots=True)
class RepairConfig:
    """Comparison with neighbors, and asking again.

    Attributes:
        tick_s: period of comparison while there is news. Measured with a deadline of 3 s at 20 % loss.
        digests_after_news: neighbors that are told, one per tick, after the last news. Measured at 20 % loss.
        idle_s: period of comparison without news. Estimate.
        wait_s: a gap is left to the tree for this long, or for three of the longest round trips. Estimate.
        tries: fetches for a gap before it is given up as lost.
        give_up_s: and at least this long.
        persist_s: and this long, unless all neighbors say that they keep only later ones: an overloaded network answers
            late. Estimate.
        backoff_max: waits between fetches without result double up to this factor.
        fetch_max: messages asked for at once.
        serve_per_s: messages sent on request per second and neighbor; more is dropped. Estimate.
        history_max: most messages of a `HistoryRequest` that are served.
        look_back: a newcomer fetches so many earlier messages of each author: they may have been sent while it was
            looking for neighbors, and its first neighbor may be a newcomer, too.
    """

    tick_s: float = 0.5
    digests_after_news: int = 5
    idle_s: float = 30.0
    wait_s: float = 0.3
    tries: int = 8
    give_up_s: float = 20.0
    persist_s: float = 0.0
    backoff_max: int = 1
    fetch_max: int = 64
    serve_per_s: float = 500.0
    history_max: int = 256
    look_back: int = 0


@dataclass(frozen=True, slots=True)
class Limits:
    """Bounds of everything that peers can make grow (W33). Generous estimates.

    Attributes:
        message_bytes_max: largest encoded message; the default is that of iroh-gossip (spec gossip 2.3).
        authors: authors remembered for duplicates and gaps; the one that was silent longest goes.
        ahead: numbers that may be received beyond a gap, per author.
        content_ids: hashes of payloads remembered for duplicates, on iroh-gossip's wire.
        payloads: payloads kept for others.
        payload_bytes: their bytes.
        missing: ids announced and not yet received.
        announcers: peers remembered for each.
        unannounced: announcements that wait, per neighbor.
        pending: requests for a link that wait for an answer.
        peer_data: addresses remembered.
        held_back: messages that wait for an earlier one of their author, per author.
        held_back_bytes: the memory of all such messages in a topic. Twice what neighbors keep: a gap that is further
            behind cannot be filled.
        lives: incarnations remembered of one author.
    """

    message_bytes_max: int = 4096
    authors: int = 16384
    ahead: int = 1024
    content_ids: int = 65536
    payloads: int = 4096
    payload_bytes: int = 16 * 1024 * 1024
    missing: int = 4096
    announcers: int = 16
    unannounced: int = 4096
    pending: int = 64
    peer_data: int = 1024
    held_back: int = 1024
    held_back_bytes: int = 32 * 1024 * 1024
    lives: int = 16


@dataclass(frozen=True, slots=True)
class Profile:
    """A whole configuration.

    Attributes:
        name: for reports.
        iroh_wire: speak to real nodes of iroh-gossip. Their wire has no pings, digests, fetches, history, stamps and
            signatures, and does not say whether a Neighbor answers: none of these is sent. The transport reports
            lost connections; messages are known by the hash of their payload.
        membership: the overlay.
        broadcast: what is remembered of messages.
        links: liveness and round trips.
        contacts: retries.
        tree: the shape of the tree.
        repair: comparison with neighbors.
        limits: bounds.
    """

    name: str
    iroh_wire: bool = False
    membership: MembershipConfig = field(default_factory=MembershipConfig)
    broadcast: BroadcastConfig = field(default_factory=BroadcastConfig)
    links: LinkConfig = field(default_factory=LinkConfig)
    contacts: ContactConfig = field(default_factory=ContactConfig)
    tree: TreeConfig = field(default_factory=TreeConfig)
    repair: RepairConfig = field(default_factory=RepairConfig)
    limits: Limits = field(default_factory=Limits)

    @staticmethod
    def ours() -> "Profile":
        """Everything that the core can do, for a driver that sends each message at once."""
        return Profile("ours")

    @staticmethod
    def gateways() -> "Profile":
        """The same among gateways.

        Round trips are measured on quiet links, and on busy ones messages wait for their bundle at every hop. Whoever
        comes back can catch up on all that neighbors keep, faster than it is said.
        """
        return Profile(
            "gateways",
            membership=MembershipConfig(neighbor_timeout_s=3.0),
            links=LinkConfig(rtt_min_s=0.15),
            tree=TreeConfig(patience_s=2.0, graft_tries=1),
            repair=RepairConfig(
                fetch_max=256, serve_per_s=1000.0, look_back=256, tries=4, persist_s=300.0, backoff_max=16
            ),
            limits=Limits(message_bytes_max=GATEWAY_MESSAGE_BYTES_MAX, ahead=4096, payloads=16384),
        )

    @staticmethod
    def iroh() -> "Profile":
        """Topics with nodes of iroh-gossip.

        Round trips are not measured there: the assumed one gives their time until the first Graft, 80 ms.
        """
        return Profile(
            "iroh",
            iroh_wire=True,
            broadcast=BroadcastConfig(payload_retention_s=30.0),
            links=LinkConfig(rtt_guess_s=0.04),
        )
