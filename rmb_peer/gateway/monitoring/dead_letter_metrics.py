"""The metrics of the limits on dead letters. No I/O."""

from rmb_peer.monitoring.prometheus import Sample, family
from rmb_peer.queues.dead.dead_totals import DeadTotals


def dead_letter_metrics(totals: DeadTotals) -> list[str]:
    """Return the metric lines for `totals`."""
    dropped: list[Sample] = [({"cause": cause}, count) for cause, count in totals.dropped().items()]
    new: list[Sample] = [({}, sum(totals.unacknowledged().values()))]
    used: list[Sample] = [({"limit": name}, percent / 100) for name, percent in totals.used_percent().items()]
    return [
        *family("rmb_gateway_dead_letters_dropped_total", "counter", "Dead letters lost to a limit.", dropped),
        *family("rmb_gateway_dead_letters_unacknowledged", "gauge", "Dropped since the last acknowledgement.", new),
        *family("rmb_gateway_dead_letters_used_ratio", "gauge", "Use of each limit on dead letters.", used),
    ]
