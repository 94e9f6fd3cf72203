"""The scenarios of `sharing`, with their targets. Bulk traffic flows from `source` to `target`."""

import math
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from statistics import linear_regression, median
from typing import NamedTuple

from tests.benchmarks.wan.profiles import Profile
from tests.benchmarks.wan.sites import Site, Sites, require, until
from tests.benchmarks.wan.traffic import Backlog, Caller, Stream, Tunnel, serve_streams

WARM_S, MEASURE_S, PAUSE_S = 8, 36, 1.5
STREAMS_S = 70
UNBROKEN_S, PERIODS = 15, 5


class Verdict(NamedTuple):
    what: str
    measured: str
    target: str
    met: bool


def mix(sites: Sites, source: Site, target: Site) -> Iterator[Verdict]:
    """A rate is the slope of the payload bytes over time, because they arrive in batches."""
    callers = _callers(source, target)
    serve_streams(source)
    tunnel = Tunnel(source, target)
    backlog = Backlog(source, target, "order", 20_000, 700)
    flows = {"tunnel": tunnel, "backlog": backlog, "stream": Stream(source, target)}
    tunnel.start()
    time.sleep(WARM_S)
    with ThreadPoolExecutor(1) as pool:
        calls = pool.submit(_judge_calls, callers)
        samples = _repeat(lambda: (time.monotonic(), *(flow.received for flow in flows.values())), 0.25)
    times_s, *totals = zip(*samples, strict=True)
    shares = [linear_regression(times_s, total).slope / sites.profile.bytes_per_s for total in totals]
    yield Verdict(", ".join(flows), ", ".join(f"{share:.3f}" for share in shares), ">= 0.25", min(shares) >= 0.25)
    yield Verdict("together", f"{sum(shares):.3f}", ">= 0.85", sum(shares) >= 0.85)
    yield from calls.result()


def photo(sites: Sites, source: Site, target: Site) -> Iterator[Verdict]:
    """The photo must arrive too: calls beside one that is stuck would prove nothing."""
    callers = _callers(source, target)
    size, start_s = 1_500_000, time.monotonic()
    sent = Backlog(source, target, "photo", size)
    time.sleep(PAUSE_S)
    yield from _judge_calls(callers)
    until(lambda: sent.received, size / sites.profile.bytes_per_s)
    yield _judge_arrival(sent, start_s)


def streams(_sites: Sites, source: Site, target: Site) -> Iterator[Verdict]:
    serve_streams(source)
    six = [Stream(source, target) for _ in range(6)]
    time.sleep(STREAMS_S)
    failed = sum(one.ended or not one.received for one in six)
    gap_s = max(later - earlier for one in six for earlier, later in pairwise([*one.arrivals_s, time.monotonic()]))
    sizes = sorted(one.received // 1000 for one in six)
    measured = f"{failed} (longest gap {gap_s:.0f} s; {sizes[0]} to {sizes[-1]} kB)"
    yield Verdict("failed streams", measured, "0", not failed)


def breaks(sites: Sites, source: Site, target: Site) -> Iterator[Verdict]:
    """Count all packets of both directions, including those that the link drops."""
    size, before, start_s = 1_200_000, sites.wire_bytes(), time.monotonic()
    sent = Backlog(source, target, "photo", size)
    for number in range(PERIODS):
        if until(lambda: sent.received, UNBROKEN_S):
            break
        sites.b.change_address(f"10.77.0.{3 + number}")
    ratio = (sites.wire_bytes() - before) / size
    yield _judge_arrival(sent, start_s)
    yield Verdict("wire bytes / size", f"{ratio:.2f}", "<= 1.5", bool(sent.received) and ratio <= 1.5)


def _callers(source: Site, target: Site) -> dict[str, Caller]:
    callers = {"sender": Caller(source, target), "receiver": Caller(target, source)}
    require("the first calls", lambda: all(math.isfinite(one.call_s()) for one in callers.values()))
    return callers


def _repeat(measure: Callable[[], object], pause_s: float = PAUSE_S) -> list:
    results, end_s = [], time.monotonic() + MEASURE_S
    while time.monotonic() < end_s:
        results.append(measure())
        time.sleep(pause_s)
    return results


def _judge_calls(callers: dict[str, Caller]) -> list[Verdict]:
    with ThreadPoolExecutor(2 * len(callers)) as pool:
        runs = {name: pool.map(_repeat, (one.call_s, one.echo_s)) for name, one in callers.items()}
    return [_judge_call(name, *times_s) for name, times_s in runs.items()]


def _judge_call(name: str, calls_s: list[float], echoes_s: list[float]) -> Verdict:
    limit_s = 1.5 * median(echoes_s) + 0.5
    measured = f"{median(calls_s):.2f} s (longest {max(calls_s):.1f}; TCP {median(echoes_s):.2f})"
    met = median(calls_s) <= limit_s and math.inf not in calls_s
    return Verdict(f"call by the {name}", measured, f"<= {limit_s:.2f} s", met)


def _judge_arrival(sent: Backlog, start_s: float) -> Verdict:
    arrived = bool(sent.received)
    return Verdict("arrives", f"{'yes' if arrived else 'no'}, after {time.monotonic() - start_s:.0f} s", "yes", arrived)


SCENARIOS = {
    "mix": (mix, Profile("2 Mbit/s", 80, 2, 0)),
    "photo": (photo, Profile("250 kbit/s", 300, 0.25, 0)),
    "streams": (streams, Profile("64 kbit/s", 300, 0.064, 0)),
    "breaks": (breaks, Profile("500 kbit/s", 100, 0.5, 0)),
}
