"""Aggregates the metrics of several processes, so that one scrape covers all of them. Performs no I/O.

Samples with the label `worker` stay separate, one per process, as in other relays (spec rmb 6.11). All others are
summed, except for gauges of shared state, which use the maximum. Counters of an exited process are kept, so that no
counter ever decreases.

The input comes from `monitoring.prometheus`, so a sample is split at its last space and its labels are not parsed.
The parser of prometheus_client is ten times slower, and adds `_total` to every counter, which some must not have.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field

from rmb_peer.monitoring.prometheus import number_text

_LARGEST = (
    *("_block_number", "_reconnecting", "_age_seconds", "_entries_shared", "_max_fds", "_chain_unavailable"),
    *("_federation_waiting", "_federation_waiting_bytes", "_federation_oldest_seconds", "_federation_open"),
    *("_federation_last_error", "_stored_messages", "_stored_bytes", "_store_may_evict", "_shards_unavailable"),
    *(
        "_registry_copy_state",
        "_registry_copy_twins",
        "_registry_member_state",
        "_untrusted_proxy",
        "_certificate_state",
    ),
    *("_network_primary", "_network_sites", "_network_relays", "_network_relays_silent", "_network_problems"),
    *("_partner_up", "_partner_exported", "_partner_imported", "_partner_waiting", "_partner_problems"),
    *("_partner_throttled", "_processes_down", "_tls_key_replaced", "_disk_state", "rmb_problems"),
)
"""Name suffixes of gauges that describe shared state, such as Redis usage; aggregated by maximum instead of sum."""

_SMALLEST = ("process_start_time_seconds",)

_Samples = dict[str, float]
"""Mapping from a sample's `name{labels}` to its value."""


@dataclass
class _Family:
    head: list[str] = field(default_factory=list)
    kind: str = "untyped"
    samples: _Samples = field(default_factory=dict)


def _families(text: str, number: int) -> dict[str, _Family]:
    """Parse the Prometheus text of relay process `number`; return each metric's comment lines and samples, by metric
    name.

    The label `worker="0"` is changed to the process number.
    """
    found: dict[str, _Family] = {}
    family = found.setdefault("", _Family())
    for line in text.splitlines():
        if line.startswith("# "):
            _, what, name, *rest = line.split(" ", 3)
            family = found.setdefault(name, _Family())
            family.head.append(line)
            if what == "TYPE" and rest:
                family.kind = rest[0]
            continue
        sample, _, value = line.rpartition(" ")
        if sample:
            family.samples[sample.replace('worker="0"', f'worker="{number}"')] = float(value)
    return found


def _is_counter(family: _Family) -> bool:
    return family.kind in ("counter", "histogram", "summary")


class MetricsSum:
    """Aggregate of the metrics of all worker processes, including the counters of those that have exited."""

    def __init__(self) -> None:
        self._latest: dict[int, dict[str, _Family]] = {}
        self._ended: _Samples = {}

    def update(self, number: int, text: str) -> None:
        """Store the latest metrics text of process `number`."""
        self._latest[number] = _families(text, number)

    def end(self, number: int) -> None:
        """Add the last counter values of the exited relay process `number` to the totals, so that no counter decreases.

        The process that replaces it counts from 0.
        """
        for family in self._latest.pop(number, {}).values():
            if _is_counter(family):
                for sample, value in family.samples.items():
                    self._ended[sample] = self._ended.get(sample, 0.0) + value

    def text(self) -> str:
        """Return the aggregated metrics in the Prometheus text format."""
        lines: list[str] = []
        names = dict.fromkeys(name for families in self._latest.values() for name in families if name)
        for name in names:
            same = [families[name] for families in self._latest.values() if name in families]
            lines += same[0].head
            lines += [f"{sample} {number_text(value)}" for sample, value in self._sum(name, same)]
        return "\n".join(lines) + "\n"

    def _sum(self, name: str, same: list[_Family]) -> Iterable[tuple[str, float]]:
        samples = dict.fromkeys(sample for family in same for sample in family.samples)
        for sample in samples:
            values = [family.samples[sample] for family in same if sample in family.samples]
            if name in _SMALLEST:
                yield sample, min(values)
            elif name.endswith(_LARGEST):
                yield sample, max(values)
            else:
                yield sample, sum(values) + (self._ended.get(sample, 0.0) if _is_counter(same[0]) else 0.0)
