"""The relay's counters, and their rendering for `/metrics` (spec rmb 6.11).

Metric names match existing dashboards, so some counters have no `_total` suffix.
"""

import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Literal

import prometheus_client  # noqa: F401 - else the first scrape would import it, and hold up all sessions meanwhile

from relay.mailboxes.base import StorageUsage, Why
from relay.monitoring.problems import Notice, Total
from relay.monitoring.untrusted_proxies import UntrustedProxies
from relay.throttling import Throttling
from rmb_peer.monitoring.histogram import Histogram
from rmb_peer.monitoring.prometheus import Family, Sample, family, head, text_of
from rmb_peer.protocol.link.outcomes import OutcomeCode
from rmb_peer.runtime.problems import problems_gauge

Eviction = Literal["closed", "back_pressure_timeout", "cancelled"]
"""Metric label for why a session ended: `closed` by the client or a lost connection, `back_pressure_timeout` if the
client stopped reading, or `cancelled` by the relay.
"""

ListenerStage = Literal["decode", "cache_set"]
"""Metric label for the stage at which processing the events of a tfchain block failed.

`cache_set` never occurs, because the twin cache is in memory.
"""


def _none() -> int:
    return 0


def _no_families() -> Iterator[Family]:
    return iter(())


@dataclass(slots=True)
class Metrics:
    """All metrics of one relay process; each component updates its own.

    Attributes:
        message_rx, message_rx_bytes: envelopes appended to mailboxes.
        message_tx, message_tx_bytes: envelopes written to connections.
        evictions: sessions that ended, by reason.
        refusals: rejected envelopes and requests, by a short fixed reason.
        slowed_s: the total time for which clients were throttled by rate limits.
        throttling: the periods in which some sender was throttled, by the limit's flag.
        signins: connections opened.
        append_failures: failed mailbox appends.
        confirmations: mailbox entries that clients have acknowledged.
        poison: malformed mailbox entries that were deleted.
        replies_dropped: replies to a client that could be neither stored nor sent.
        dropped: envelopes dropped after being stored, by reason; see `expiring`.
        stored: the total storage usage, a few seconds old.
        store_may_evict: whether Redis may evict mailboxes when its memory is full.
        disk_state: returns the `DiskState` of the embedded Redis.
        untrusted_proxies: the reverse proxies that `--trusted-proxy` does not list.
        shards_unavailable: returns the number of unavailable shards of a Redis cluster.
        repeats: duplicate posts from other relays.
        told: error replies about dropped envelopes, by outcome; see `delivery.error_replies`.
        cache_hits, cache_misses: destination lookups in the twin cache.
        link_frames_in, link_frames_out: rmb.2 frames.
        endings: outcomes of envelopes received over rmb.2, by `OutcomeCode`.
        direct: envelopes delivered directly from memory.
        backed_up: direct envelopes that were later stored.
        cache_flushes: invalidations of the whole twin cache.
        cache_entries: returns the number of cached twin records.
        chain_reconnecting: whether the subscription to the chain's new blocks is down.
        chain_reconnects: attempts to reconnect to the chain.
        chain_errors: blocks whose events could not be processed, by stage.
        chain_unavailable: returns whether no chain node has been usable and up to date for a while.
        chain_block: the latest processed block.
        chain_stored, chain_updated: twins created or changed on chain.
        sessions: returns the number of connected sessions.
        links: returns the number of inbound links from other relays.
        federation: returns the federation metrics; see `federation.outbound.metrics`.
        registry_member: returns the `MemberState` of the registry's px member, in whichever process it runs.
        agreed_registry: returns whether the registry's px member has a quorum, and the replica's lag in entries.
        registry_copy: returns the name, help text and value of each gauge of the copy of another relay's registry.
        network: like `registry_copy`, for a named network.
        partners: returns the metrics about its partners.
        notices: returns the problems of this process, given its other metrics.
        registry_copy_rejected: forged or malformed entries that were not copied.
        directory_forged: requests with a forged entry of the directory; `None` outside a named network.
        directory_foreign: signed entries that the primary did not write, or whose version is impossible.
        written: latency from an envelope's arrival until it is written to its receiver, including mailbox time.
        confirmed: latency from an envelope's arrival until its receiver acknowledges it.
        passed: envelopes that were passed to another process and got their outcome from it.
        pass_fallbacks: envelopes for a session of another process that were routed here instead, by reason.
        linked_processes: returns the number of other processes to which a link is up.
        bad_process_frames: malformed publications from other processes.
    """

    message_rx: int = 0
    message_rx_bytes: int = 0
    message_tx: int = 0
    message_tx_bytes: int = 0
    evictions: Counter[Eviction] = field(default_factory=Counter)
    refusals: Counter[str] = field(default_factory=Counter)
    slowed_s: float = 0.0
    signins: int = 0
    append_failures: int = 0
    confirmations: int = 0
    poison: int = 0
    replies_dropped: int = 0
    dropped: Counter[Why] = field(default_factory=Counter)
    stored: StorageUsage = field(default_factory=StorageUsage)
    store_may_evict: bool = False
    repeats: int = 0
    told: Counter[str] = field(default_factory=Counter)
    cache_hits: int = 0
    cache_misses: int = 0
    link_frames_in: int = 0
    link_frames_out: int = 0
    endings: list[int] = field(default_factory=lambda: [0] * len(OutcomeCode))
    direct: int = 0
    backed_up: int = 0
    cache_flushes: int = 0
    cache_entries: Callable[[], int] = _none
    chain_reconnecting: bool = False
    chain_reconnects: int = 0
    chain_errors: Counter[ListenerStage] = field(default_factory=Counter)
    chain_block: int = 0
    chain_stored: int = 0
    chain_updated: int = 0
    sessions: Callable[[], int] = _none
    links: Callable[[], int] = _none
    federation: Callable[[], Iterator[Family]] = _no_families
    agreed_registry: Callable[[], tuple[bool, int]] | None = None
    written: Histogram = field(default_factory=Histogram)
    confirmed: Histogram = field(default_factory=Histogram)
    passed: int = 0
    pass_fallbacks: Counter[str] = field(default_factory=Counter)
    linked_processes: Callable[[], int] = _none
    bad_process_frames: int = 0
    shards_unavailable: Callable[[], int] = _none
    registry_copy: Callable[[], Iterable[tuple[str, str, float]]] | None = None
    registry_copy_rejected: int = 0
    untrusted_proxies: UntrustedProxies = field(default_factory=UntrustedProxies, init=False, compare=False)
    registry_member: Callable[[], int] = field(default=int, kw_only=True)
    processes_down: Callable[[], int] = field(default=_none, kw_only=True)
    disk_state: Callable[[], int] = field(default=_none, kw_only=True)
    tls_key_replaced: Callable[[], bool] = field(default=bool, kw_only=True)
    certificate_state: Callable[[], int] = field(default=_none, kw_only=True)
    chain_unavailable: Callable[[], bool] = field(default=bool, kw_only=True)
    directory_forged: int | None = field(default=None, kw_only=True)
    directory_foreign: int = field(default=0, kw_only=True)
    network: Callable[[], Iterable[tuple[str, str, float]]] = field(default=tuple, kw_only=True)
    partners: Callable[[], Iterable[Family]] = field(default=tuple, kw_only=True)
    notices: Callable[[Total], Iterable[Notice]] = field(default=lambda _: (), kw_only=True)
    throttling: defaultdict[str, Throttling] = field(default_factory=lambda: defaultdict(Throttling), kw_only=True)

    def note_throttled(self, setting: str, pause_s: float, **sender: object) -> None:
        """Count and log that the limit with the flag `setting` holds a sender back for `pause_s`."""
        text = "this relay throttles a sender: raise the setting if it needs more"
        self.throttling[setting].note(time.monotonic(), pause_s, text, setting=setting, **sender)

    def _families(self) -> Iterator[Family]:
        evictions: tuple[Eviction, ...] = ("closed", "back_pressure_timeout", "cancelled")
        ended = [({"reason": reason}, self.evictions[reason]) for reason in evictions]
        sessions = [({"worker": "0"}, self.sessions())]  # one process is one worker; dashboards sum over the label
        yield "relay_worker_connections", "gauge", "Sessions that are connected.", sessions
        yield _counter("relay_message_rx", "Envelopes appended to mailboxes.", self.message_rx)
        yield _counter("relay_message_rx_bytes", "Bytes appended to mailboxes.", self.message_rx_bytes)
        yield _counter("relay_message_tx", "Envelopes written to connections.", self.message_tx)
        yield _counter("relay_message_tx_bytes", "Envelope bytes written to connections.", self.message_tx_bytes)
        yield "relay_session_evictions_total", "counter", "Sessions that ended.", ended
        yield "relay_refusals_total", "counter", "Envelopes and requests rejected.", _sorted("reason", self.refusals)
        yield _counter("relay_slowed_seconds_total", "Time that clients were throttled.", self.slowed_s)
        throttled = [({"setting": setting}, one.total_s) for setting, one in sorted(self.throttling.items())]
        yield "relay_throttled_seconds_total", "counter", "Time in which a limit throttled some sender.", throttled
        yield _counter("relay_signins_total", "Connections opened.", self.signins)
        yield _counter("relay_append_failures_total", "Failed mailbox appends.", self.append_failures)
        yield _counter("relay_confirmations_total", "Mailbox entries acknowledged by clients.", self.confirmations)
        yield _counter("relay_poison_total", "Malformed mailbox entries deleted.", self.poison)
        yield _counter("rmb_cache_hits_total", "Destinations found in the twin cache.", self.cache_hits)
        yield _counter("rmb_cache_misses_total", "Destinations that had to be looked up.", self.cache_misses)
        yield _counter("rmb_cache_flushes_total", "Invalidations of the whole twin cache.", self.cache_flushes)
        yield _gauge("rmb_cache_entries", "Cached twin records.", self.cache_entries())
        yield from self._chain_families()
        yield _counter("relay_replies_dropped_total", "Replies neither stored nor sent.", self.replies_dropped)
        reasons: tuple[Why, ...] = ("expired", "age", "cap", "excluded", "removed", "reconnected")
        dropped = [({"reason": reason}, self.dropped[reason]) for reason in reasons]
        yield "relay_dropped_total", "counter", "Stored envelopes that were dropped.", dropped
        yield _gauge("relay_stored_messages", "Envelopes in all mailboxes.", self.stored.count)
        yield _gauge("relay_stored_bytes", "Bytes in all mailboxes.", self.stored.bytes)
        evicts = "1 if Redis may evict mailboxes when its memory is full."
        yield _gauge("relay_store_may_evict", evicts, int(self.store_may_evict))
        disk = "1 if the disk of the embedded Redis has little room, 2 if it is full."
        yield _gauge("relay_store_disk_state", disk, int(self.disk_state()))
        yield _gauge("relay_store_shards_unavailable", "Unavailable shards of a cluster.", self.shards_unavailable())
        yield _gauge("relay_processes_down", "Processes that died and do not serve yet.", self.processes_down())
        yield _gauge("relay_tls_key_replaced", "1 if another host has replaced the TLS key.", self.tls_key_replaced())
        expiry = "1 if the certificate in --tls-cert expires soon, 2 if it has expired."
        yield _gauge("relay_tls_certificate_state", expiry, int(self.certificate_state()))
        proxy = "1 if requests come through an untrusted proxy, 2 if its clients are rejected."
        yield _gauge("relay_untrusted_proxy", proxy, self.untrusted_proxies.state().value)
        yield _counter("relay_posts_repeated_total", "Duplicate posts from other relays.", self.repeats)
        told = _sorted("how", self.told)
        yield "relay_told_total", "counter", "Error replies about dropped envelopes, by outcome.", told
        frames = [({"direction": "in"}, self.link_frames_in), ({"direction": "out"}, self.link_frames_out)]
        ends = [({"ending": ending.name.lower()}, self.endings[ending]) for ending in OutcomeCode]
        yield _gauge("relay_links_of_relays", "Links that other relays have to this one.", self.links())
        yield "relay_link_frames_total", "counter", "Frames of rmb.2.", frames
        yield "relay_link_endings_total", "counter", "Envelopes received over rmb.2, by outcome.", ends
        yield _counter("relay_direct_total", "Envelopes delivered directly from memory.", self.direct)
        yield _counter("relay_backed_up_total", "Direct envelopes that were later stored.", self.backed_up)
        yield _counter("relay_passed_total", "Envelopes passed to another relay process.", self.passed)
        fallbacks = _sorted("reason", self.pass_fallbacks)
        yield "relay_pass_fallbacks_total", "counter", "Envelopes that could not be passed.", fallbacks
        linked = [({"worker": "0"}, self.linked_processes())]
        yield "relay_linked_processes", "gauge", "Other relay processes that have a link to this one.", linked
        yield _counter("relay_bad_process_frames_total", "Malformed frames from processes.", self.bad_process_frames)
        yield from self.federation()
        if self.agreed_registry is not None:
            majority, behind = self.agreed_registry()
            yield _gauge(
                "relay_registry_majority", "1 while the registry's px member reaches a majority.", int(majority)
            )
            yield _gauge("relay_registry_behind", "Committed entries that the registry replica lacks.", behind)
        yield from (_gauge(*gauge) for gauge in self.network())
        yield from self.partners()
        if self.registry_copy is not None:
            yield from (_gauge(*gauge) for gauge in self.registry_copy())
            rejected = self.registry_copy_rejected
            yield _counter("relay_registry_copy_rejected_total", "Registry entries that were not copied.", rejected)
        if (forged := self.directory_forged) is not None:
            yield _counter("relay_directory_forged_total", "Requests with a forged entry of the directory.", forged)
            foreign = self.directory_foreign
            yield _counter("relay_directory_foreign_total", "Signed entries that the primary did not write.", foreign)

    def _chain_families(self) -> Iterator[Family]:
        name = "events_listener_"
        stages: tuple[ListenerStage, ...] = ("decode", "cache_set")
        errors = [({"stage": stage}, self.chain_errors[stage]) for stage in stages]
        yield _gauge("relay_registry_member_state", "1: the px member warns; 2: cut off.", int(self.registry_member()))
        yield _gauge("relay_chain_unavailable", "1 while no chain node is up to date.", self.chain_unavailable())
        yield _gauge(f"{name}reconnecting", "1 while the chain cannot be followed.", self.chain_reconnecting)
        yield _counter(f"{name}reconnect_cycles_total", "Attempts to follow the chain again.", self.chain_reconnects)
        yield f"{name}errors_total", "counter", "Blocks whose events could not be used.", errors
        yield _gauge(f"{name}last_processed_block_number", "The latest processed block.", self.chain_block)
        yield _counter(f"{name}twin_stored_total", "Twins created on chain.", self.chain_stored)
        yield _counter(f"{name}twin_updated_total", "Twins changed on chain.", self.chain_updated)

    def set_stored(self, stored: StorageUsage) -> None:
        """Update the metrics for the total number and size of the envelopes stored in mailboxes."""
        self.stored = stored

    def evicting(self, may_evict: bool) -> None:
        """Record whether Redis may evict mailboxes."""
        self.store_may_evict = may_evict

    def text(self) -> bytes:
        """Return all metrics, including process metrics, in the Prometheus text format."""
        families = [(name, kind, text, list(samples)) for name, kind, text, samples in self._families()]
        sums = {name.removesuffix("_total"): sum(value for _, value in samples) for name, _, _, samples in families}
        families.append(problems_gauge(one.problem for one in self.notices(sums.get)))
        lines = [line for each in families for line in family(*each)]
        name = "relay_delivery_seconds"
        lines += head(name, "histogram", "From an envelope's arrival to its delivery.")
        lines += self.written.lines(name, {"stage": "written"})
        lines += self.confirmed.lines(name, {"stage": "confirmed"})
        return text_of(lines)


def _counter(name: str, text: str, value: float) -> Family:
    return name, "counter", text, [({}, value)]


def _gauge(name: str, text: str, value: float) -> Family:
    return name, "gauge", text, [({}, value)]


def _sorted(label: str, counts: Mapping[str, int]) -> list[Sample]:
    return [({label: text}, count) for text, count in sorted(counts.items())]
