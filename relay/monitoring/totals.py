"""Computes relay-wide totals by parsing the `/metrics` text, because only that text combines the metrics of all relay
processes.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Literal

_REASON = re.compile(r'reason="([^"]*)"')
_LABEL = re.compile(r'(\w+)="([^"]*)"')


@dataclass(frozen=True, slots=True)
class Totals:
    """A snapshot of the relay's metrics, summed over labels.

    Attributes:
        sums: the sum of each metric, by name without any `_total` suffix.
        refusals: `relay_refusals` by reason.
        problems: the labels of each sample of `rmb_problems`.
    """

    sums: dict[str, float] = field(default_factory=dict)
    refusals: dict[str, float] = field(default_factory=dict)
    problems: list[dict[str, str]] = field(default_factory=list, kw_only=True)


def read_totals(text: str) -> Totals:
    """Parse the relay's `/metrics` text; return each metric summed over its labels, and the rejections by reason."""
    totals = Totals()
    for line in text.splitlines():
        sample, _, number = line.rpartition(" ")
        if not sample or line.startswith("#"):
            continue
        name, _, labels = sample.partition("{")
        name = name.removesuffix("_total")
        value = float(number)
        totals.sums[name] = totals.sums.get(name, 0.0) + value
        if name == "relay_refusals" and (reason := _REASON.search(labels)):
            totals.refusals[reason[1]] = totals.refusals.get(reason[1], 0.0) + value
        if name == "rmb_problems":
            totals.problems.append(dict(_LABEL.findall(labels)))
    return totals


def carried(total: Callable[[str], float | None], way: Literal["in", "out"]) -> float | None:
    """Return the total number of envelopes received or sent, or `None` if the metric is missing.

    A received envelope is stored, delivered directly from memory, or both; it is counted once.

    Args:
        total: returns a metric by name, or `None`.
        way: the direction, into or out of the relay.
    """
    if way == "out":
        return total("relay_message_tx")
    stored = total("relay_message_rx")
    if stored is None:
        return None
    return stored + (total("relay_direct") or 0) - (total("relay_backed_up") or 0)
