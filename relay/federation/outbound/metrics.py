"""Prometheus metrics about forwarding to other relays. No I/O.

Two of the metrics also exist in rmb-rs, the Rust implementation (spec rmb 6.11).

Untrusted users choose relay names, so only a limited number of relays get their own label. All further relays are
summed under the label `other`.
"""

from collections.abc import Iterable, Iterator, Mapping

from relay.federation.outbound.health import BreakerState
from relay.federation.outbound.known_relays import OTHER, RelayStatus
from rmb_peer.monitoring.prometheus import Family, Sample

LABELS_MAX = 100
"""Maximum number of remote relays listed by name in one Prometheus metric. The existing network has tens."""


def federation_families(
    success: Mapping[str, int], error: Mapping[str, int], remotes: Iterable[RelayStatus], now_s: float
) -> Iterator[Family]:
    """Yield the Prometheus metric families for federation.

    Args:
        success: accepted envelopes per relay.
        error: failed or rejected attempts, counted only for the relay that was tried (spec rmb 10.13).
        remotes: the status of every relay with an outbox.
        now_s: Unix seconds.
    """
    known = list(remotes)
    waiting = sorted(known, key=lambda remote: -remote.count)

    def gauge(name: str, text: str, values: Iterable[tuple[str, int]]) -> Family:
        return name, "gauge", text, _samples(values)

    yield "federation_message_success", "counter", "Envelopes accepted by a relay.", _samples(success.items())
    yield "federation_message_error", "counter", "Attempts that a relay failed or rejected.", _samples(error.items())
    yield gauge("relay_federation_waiting", "Envelopes queued for a relay.", ((r.name, r.count) for r in waiting))
    sizes = ((remote.name, remote.size_bytes) for remote in waiting)
    yield gauge("relay_federation_waiting_bytes", "Bytes queued for a relay.", sizes)
    ages = [(r.name, max(0, int(now_s - r.oldest_at_s)) if r.count else 0) for r in waiting][:LABELS_MAX]
    yield gauge("relay_federation_oldest_seconds", "Age of the oldest envelope queued for a relay.", ages)
    open_ = ((remote.name, int(remote.state is not BreakerState.CLOSED)) for remote in waiting[:LABELS_MAX])
    yield gauge("relay_federation_open", "1 while a relay's circuit breaker is open or half-open.", open_)
    errors = [
        ({"relay": remote.name, "reason": _label(remote.health.reason)}, int(remote.health.failed_at_s))
        for remote in sorted(known, key=lambda remote: -remote.health.failed_at_s)[:LABELS_MAX]
        if remote.health.failed_at_s
    ]
    yield "relay_federation_last_error", "gauge", "Unix seconds of the last failure of a relay.", errors


def _samples(values: Iterable[tuple[str, int]]) -> list[Sample]:
    samples = list[Sample]()
    other = 0
    for number, (name, value) in enumerate(values):
        if number < LABELS_MAX:
            samples.append(({"relay": name}, value))
        else:
            other += value
    return samples + ([({"relay": OTHER}, other)] if other else [])


def _label(reason: str) -> str:
    """Sanitise a failure reason read from Redis for use as a metric label."""
    return "".join(c for c in reason if c.isascii() and (c.isalnum() or c == "_"))[:30]
