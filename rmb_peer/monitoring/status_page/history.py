"""In-memory time series of the last hour, for the status page's charts. They are lost on restart."""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import pairwise

from rmb_peer.monitoring.status_page.view import Chart

STEP_S = 10.0
"""Seconds between samples for the status page's charts.

A shorter interval would add no detail to a chart as wide as a phone screen.
"""

STEPS = 360
"""Number of samples kept: one hour."""


@dataclass(frozen=True, slots=True)
class Series:
    """The definition of one chart.

    Attributes:
        name: the key of the sampled value.
        title: the chart's title.
        is_rate: whether the value is a counter, which is shown as a rate per second.
    """

    name: str
    title: str
    is_rate: bool = True


class History:
    """A ring buffer of periodic samples from which the charts are built."""

    def __init__(self, series: tuple[Series, ...]) -> None:
        self._series = series
        self._samples: deque[tuple[float, Mapping[str, float]]] = deque(maxlen=STEPS + 1)

    def add(self, at_s: float, numbers: Mapping[str, float]) -> None:
        """Record a sample of all values, taken at `at_s` in monotonic seconds."""
        self._samples.append((at_s, numbers))

    def charts(self) -> tuple[Chart, ...]:
        """Return a chart of the recorded samples for each configured metric.

        Counters are shown as rates between consecutive samples, so the oldest sample serves only as a baseline.
        """
        return tuple(
            Chart(one.title, "/s" if one.is_rate else "", tuple(self._values(one)), STEP_S) for one in self._series
        )

    def _values(self, series: Series) -> list[float | None]:
        samples = list(self._samples)
        return [
            self._rate(series.name, before, now) if series.is_rate else now[1].get(series.name)
            for before, now in pairwise(samples)
        ]

    def _rate(
        self, name: str, before: tuple[float, Mapping[str, float]], now: tuple[float, Mapping[str, float]]
    ) -> float | None:
        grown = now[1].get(name, 0.0) - before[1].get(name, 0.0)
        took_s = now[0] - before[0]
        return None if grown < 0 or took_s <= 0 else round(grown / took_s, 3)  # negative: the counter was reset
