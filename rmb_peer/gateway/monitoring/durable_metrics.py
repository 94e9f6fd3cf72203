"""The metrics of the durable messages that wait in a gateway's Redis. No I/O."""

from collections.abc import Sequence

from rmb_peer.durable.backlog import Backlog
from rmb_peer.monitoring import prometheus

LABELS_MAX = 100
"""Number of destinations, those with the oldest messages, that get their own metric label. The rest share one."""


def backlog_metrics(backlogs: Sequence[Backlog], now_s: float) -> list[str]:
    """Return the metric lines for `backlogs`, which are sorted oldest first. `now_s` is Unix seconds."""
    shown = list(backlogs[:LABELS_MAX])
    rest = backlogs[LABELS_MAX:]
    if rest:
        messages = sum(one.messages for one in rest)
        size_bytes = sum(one.size_bytes for one in rest)
        shown.append(Backlog("(other)", messages, size_bytes, rest[0].oldest_s, None))
    labelled = [({"destination": str(one.destination)}, one) for one in shown]
    counts: list[prometheus.Sample] = [(labels, one.messages) for labels, one in labelled]
    sizes: list[prometheus.Sample] = [(labels, one.size_bytes) for labels, one in labelled]
    ages: list[prometheus.Sample] = [(labels, max(0, int(now_s) - one.oldest_s)) for labels, one in labelled]
    return [
        *prometheus.family("rmb_gateway_durable_messages", "gauge", "Durable messages that wait.", counts),
        *prometheus.family("rmb_gateway_durable_bytes", "gauge", "Size of the durable messages that wait.", sizes),
        *prometheus.family("rmb_gateway_durable_oldest_seconds", "gauge", "Age of the oldest durable message.", ages),
    ]
