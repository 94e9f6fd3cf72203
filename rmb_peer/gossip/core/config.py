"""Parameters of the gossip protocol, with notes on how their values were chosen.

All nodes of a topic are assumed to share one profile; nothing is negotiated (spec gossip 1). Measured values were
chosen with the simulator (see DESIGN.md). Estimates are plausible values that were simulated only as part of the whole.
"""

from dataclasses import dataclass, field

GATEWAY_MESSAGE_BYTES_MAX = 16 * 1024
"""Maximum size of a gossip message between gateways.

Relays allow more, but the limit is kept low because every neighbor may send us a copy of the same message.
"""


@dataclass(frozen=True, slots=True)
class MembershipConfig:
    """Parameters of HyParView, the protocol by which a node chooses its neighbors in a topic (spec gossip 2.1).

    All defaults except the durations come from the paper.

    Attributes:
        active_capacity: maximum number of neighbors (the active view).
        passive_capacity: maximum number of peers kept as replacements (the passive view).
        active_walk_ttl: hops for which a join is forwarded (ttl of a ForwardJoin; ARWL).
        passive_walk_ttl: remaining hops at which a node keeps the joining peer as a replacement (PRWL).
        shuffle_walk_ttl: hops for which a Shuffle, a periodic exchange of known peers, is forwarded.
        shuffle_active: neighbors listed in a Shuffle.
        shuffle_passive: replacement peers listed in a Shuffle.
        shuffle_interval_s: interval between Shuffles.
        neighbor_timeout_s: timeout of a request to become a peer's neighbor.
        dependents_max: maximum number of neighbors that keep a place even beyond `active_capacity` (spec gossip 6.16).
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
    dependents_max: int = 0


@dataclass(frozen=True, slots=True)
class BroadcastConfig:
    """Retention times of payloads and message ids (spec gossip 2.2).

    Attributes:
        payload_retention_s: how long a payload is cached for retransmission.
        id_retention_s: how long a payload's hash is kept for deduplication, in the iroh-gossip protocol.
        evict_interval_s: interval at which expired entries are removed.
    """

    payload_retention_s: float = 600.0
    id_retention_s: float = 90.0
    evict_interval_s: float = 1.0


@dataclass(frozen=True, slots=True)
class LinkConfig:
    """Parameters of failure detection and round-trip time (RTT) estimation.

    The defaults of `heartbeat_s`, `probe_s`, `rtt_guess_s`, `rtt_max_s` and `tick_lonely_s` are estimates.

    Attributes:
        heartbeat_s: a neighbor that has been silent for this long is pinged.
        probe_s: a ping without a pong is retried after this time, or after three RTTs if that is longer.
        probes: number of unanswered pings after which a neighbor is declared dead. At 20 % message loss, one in 500
            checks of a live neighbor wrongly declares it dead: (1 - 0.8 * 0.8) ** 6.
        rtt_guess_s: assumed RTT before any is measured.
        rtt_max_s: upper bound of an RTT sample, so that no timer grows without bound.
        tick_lonely_s: maintenance interval while there is no neighbor.
        tick_busy_s: maintenance interval while a join or ping is pending, or lost neighbors are being replaced.
        tick_idle_s: maintenance interval otherwise; half of `heartbeat_s`.
        rtt_min_s: lower bound of an RTT sample.
        metered_s: on a link that is paid by volume, replaces `heartbeat_s` and the interval between idle digests.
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
    metered_s: float = 300.0


@dataclass(frozen=True, slots=True)
class ContactConfig:
    """Parameters for reconnecting to a topic after losing all neighbors, or after a network partition.

    The defaults are estimates. They were tested with partitions of up to two hours.

    Attributes:
        retry_first_s: first delay before a failed join is retried; it doubles with each attempt.
        retry_max_s: maximum retry delay.
        recontact_s: interval at which one lost peer is contacted.
        lost_max: maximum number of lost peers remembered.
        lost_for_s: how long a lost peer is remembered.
        bootstrap_max: maximum number of bootstrap peers remembered.
        refused_for_s: a peer that rejected a request is skipped for this long, unless we have no neighbor.
        joins_per_s: rate of joins that may evict a neighbor; further joins are only forwarded (spec gossip 18: W5).
        joins_burst: burst size of that rate limit.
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
    """Parameters of PlumTree, which broadcasts a topic's messages along a spanning tree of neighbor links.

    An eager link carries payloads; a lazy link carries only announcements of message ids. A Graft requests a missing
    payload and makes the link eager, a Fetch only requests it, and a Prune makes the link lazy. RTT is the round-trip
    time. The values of `eager_at_start`, `patience_s` and all `_rtts` fields were chosen by simulation.

    Attributes:
        eager_at_start: a new link starts eager only while there are fewer eager links than this.
        graft_first_rtts: delay of the first Graft, in multiples of the longest RTT to a neighbor.
        graft_next_rtts: delay of the next Graft, in RTTs to the peer last tried.
        announce_rtts: delay of announcements, in mean RTTs. The delay lets them be batched. It also avoids announcing
            an id that the other peer announces first.
        wait_min_s: lower bound of these delays.
        wait_max_s: upper bound of these delays.
        announce_late_rtts: additional announcement delay at one end of each lazy link.
        prune_watch_rtts: during a burst, how long duplicates are observed before pruning, in multiples of the longest
            RTT to a neighbor.
        prune_quiet_rtts: how long duplicates are then ignored, because they were sent before the Prune.
        graft_every: while the tree delivers other messages, one in this many requests is a Graft; the rest are Fetches.
        graft_tries: number of Grafts for one payload before it is left to anti-entropy repair.
        patience_s: extra wait for transports whose links queue messages under load; 0 disables it. While the tree
            delivers other messages, a missing one is awaited for one to two times this long. Payloads that were sent
            before a Prune then do not make the link eager again.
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
    """Parameters for recovering lost messages (anti-entropy repair): exchanging digests and fetching what is missing.

    The defaults of `tick_s` and `digests_after_news` were measured at 20 % message loss, `tick_s` with a deadline of 3
    s. Those of `idle_s`, `wait_s`, `persist_s` and `serve_per_s` are estimates.

    Attributes:
        tick_s: interval between digests while there are new messages.
        digests_after_news: number of digests sent after the last new message, to one neighbor per tick.
        idle_s: interval between digests while there are no new messages.
        wait_s: delay before a gap is fetched. Three times the longest round trip is used if that is more.
        tries: minimum number of fetches before a gap is declared lost.
        give_up_s: minimum time before a gap is declared lost.
        persist_s: the same minimum while a neighbor may still cache the missing messages. It applies only if it exceeds
            `give_up_s`, and allows for late responses in an overloaded network.
        backoff_max: the delay between unsuccessful fetches doubles up to this factor.
        fetch_max: maximum number of messages requested at once.
        serve_per_s: rate of messages served to each neighbor; requests beyond it are dropped.
        history_max: maximum number of messages served for a `HistoryRequest`.
        look_back: number of earlier messages of each publisher that a new node fetches. They may have been sent during
            its search for neighbors, and its first neighbor may be new too.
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
    """Upper limits on all state that peers can cause to grow (spec gossip 18: W33).

    The defaults are generous estimates.

    Attributes:
        message_bytes_max: size of an encoded message; the default is that of iroh-gossip (spec gossip 2.3).
        authors: publishers tracked for duplicates and gaps; the least recently active one is evicted.
        ahead: sequence numbers that may be received beyond a gap, per publisher.
        content_ids: payload hashes kept for deduplication, in the iroh-gossip protocol.
        payloads: payloads cached for other peers, in each partition of a `PayloadCache`.
        payload_bytes: total size of those payloads.
        missing: ids announced and not yet received.
        announcers: announcing peers remembered for each missing id.
        unannounced: queued announcements per neighbor.
        pending: Neighbor requests that await a response.
        peer_data: peer addresses remembered.
        held_back: messages per publisher that wait for an earlier one.
        held_back_bytes: memory of all such messages in a topic. It is twice the size of a neighbor's cache. Waiting for
            even older messages is useless, because no neighbor still has them.
        lives: incarnations tracked per publisher.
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
    """A complete set of gossip protocol parameters.

    Attributes:
        name: the profile's name, shown in reports.
        iroh_wire: whether to use the iroh-gossip wire protocol. It has no pings, digests, fetches, history, stamps or
            signatures, and no response flag in Neighbor, so none of these is sent. The transport reports lost
            connections, and messages are identified by the hash of their payload.
        membership: how neighbors are chosen (HyParView).
        broadcast: how long payloads and message ids are kept.
        links: how dead neighbors are detected and round-trip times are measured.
        contacts: how joins are retried.
        tree: how messages are forwarded (PlumTree).
        repair: how missed messages are recovered (anti-entropy).
        limits: memory and size limits.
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
        """Return the default gossip parameters, for a transport that sends messages one by one rather than in batches.

        They enable all our additions to the iroh-gossip protocol, such as pings, signatures and fetching of missed
        messages.
        """
        return Profile("ours")

    @staticmethod
    def gateways() -> "Profile":
        """Return the gossip parameters for gateways, with all protocol features enabled.

        They are tuned for batching. On a busy connection a message waits for its batch at every hop, so it takes longer
        than the idle round-trip time suggests.

        They also let a node catch up after it reconnects. It can fetch everything that its neighbors cache, faster than
        new messages are published.
        """
        return Profile(
            "gateways",
            membership=MembershipConfig(neighbor_timeout_s=3.0, dependents_max=256),
            links=LinkConfig(rtt_min_s=0.15),
            tree=TreeConfig(patience_s=2.0, graft_tries=1),
            repair=RepairConfig(
                fetch_max=256, serve_per_s=1000.0, look_back=256, tries=4, persist_s=300.0, backoff_max=16
            ),
            limits=Limits(message_bytes_max=GATEWAY_MESSAGE_BYTES_MAX, ahead=4096, payloads=16384),
        )

    @staticmethod
    def iroh() -> "Profile":
        """Return the gossip parameters for topics shared with nodes that run the iroh-gossip library.

        Round-trip times are not measured. The assumed value makes a node wait 80 ms, as iroh-gossip does, before it
        first requests a message of which it has received only the id (a Graft).
        """
        return Profile(
            "iroh",
            iroh_wire=True,
            broadcast=BroadcastConfig(payload_retention_s=30.0),
            links=LinkConfig(rtt_guess_s=0.04),
        )
