"""What was aimed at, what was measured, and whether it was met. Pure."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import groupby

from tests.benchmarks.result import Entry, Result
from tests.benchmarks.tables import Table, number

SATURATED, LONE = 256, 1
"""Requests in flight."""

BY_THEIRS_MIN = {"256 in flight, 100 B": 6, "16 in flight, 100 B": 3, "16 in flight, 64 KiB": 2}
GATEWAYS_US_MAX = 250
CPU_BY_FLOOR_MAX = {"rmb.2": 2.0, "rmb.1": 2.6}
LONE_MORE_MS_MAX = 1.0
PER_CORE_S_MIN = 50_000
BY_ECHO_MIN = {"rmb.2": 0.4, "rmb.1": 0.25}
SESSION_KIB_MAX = 24.0
BY_FEW_MIN = 0.9
HELD_UP_MS_MAX = 50.0
BY_COPY_MIN, BRIDGE_MIB_MAX = 0.5, 300.0
BY_ENCODE_MIN, BY_QUIET_MAX = 0.9, 2.0
DELIVERED_S_MIN, DELIVERY_BY_REQUEST_MAX, REDUNDANCY_MAX = 5000, 1.0, 0.25
BRIDGED_S_MIN = 10_000
_PAUSED = "1 after a pause"
PX_TARGETS = (  # what, case, the case that it is divided by, figure, bound
    ("messages a second, at least", "px/px, 4800 open", "", "per_s", 20_000),
    ("the same x skeleton, at least", "px/px, 4800 open", "px/skeleton, 4800 open", "per_s", 0.5),
    ("160 open x JetStream, at least", "px/px, 160 open", "px/JetStream, 160 open", "per_s", 1),
    ("a lone message's time x skeleton, under", "px/px, 1 open", "px/skeleton, 1 open", "p50_ms", 1.5),
    ("a lone message's time x JetStream, under", "px/px, 1 open", "px/JetStream, 1 open", "p50_ms", 1),
    ("the same after a pause x skeleton, under", f"px/px, {_PAUSED}", f"px/skeleton, {_PAUSED}", "p50_ms", 1.5),
    ("the same after a pause x JetStream, under", f"px/px, {_PAUSED}", f"px/JetStream, {_PAUSED}", "p50_ms", 1),
    ("reads a second, at least", "px/px, 160 reads at a follower", "", "per_s", 20_000),
    ("rate with a slow follower x before, at least", "px: follower/slow", "px: follower/well", "per_s", 0.9),
    ("rate with a stopped follower x before, at least", "px: follower/stopped", "px: follower/well", "per_s", 0.9),
    ("rate with a killed follower x before, at least", "px: follower/killed", "px: follower/well", "per_s", 0.9),
    ("idle, % of a core, under", "px: idle/px", "", "percent", 1),
    ("idle, MiB, under", "px: idle/px", "", "mib", 60),
    ("p99 of the gap after a kill, ms, under", "px: leader/SIGKILL", "", "p99_ms", 1000),
    ("p99 of the gap after SIGTERM, ms, under", "px: leader/SIGTERM", "", "p99_ms", 100),
    ("catching up in an idle cluster, MB/s, at least", "px: history", "", "alone_mb_s", 40),
    ("catching up beside the order, MB/s, at least", "px: history", "", "mb_s", 35),
    ("the order's rate meanwhile x before, at least", "px: history", "", "by_before", 0.5),
    ("start with a long history, s, under", "px: history", "", "start_s", 3),
)


@dataclass(frozen=True)
class Verdict:
    """One target.

    Attributes:
        target: what was aimed at.
        measured: what was found; several figures if it was for several cases.
        met: by all of them.
    """

    target: str
    measured: str
    met: bool


def verdicts(result: Result) -> list[Verdict]:
    """Of all targets for which something was measured."""
    return [verdict for judge in _JUDGES for verdict in judge(result)]


def verdict_table(found: list[Verdict]) -> Table:
    """For people."""
    rows = [(one.target, one.measured, "yes" if one.met else "no") for one in found]
    return Table("Targets", ("target", "measured", "met"), rows, "")


def _against(result: Result) -> Iterator[Verdict]:
    for entry in result.group("against"):
        name, figures = entry.name, entry.figures
        if figures["in_flight"] == LONE:
            ratio = figures["p50_by_theirs"]
            yield Verdict(f"{name}: p50 at most theirs", f"{number(ratio)} x", ratio <= 1)
        else:
            ratio, least = figures["per_s_by_theirs"], BY_THEIRS_MIN[name]
            yield Verdict(f"{name}: at least {least} x their requests", f"{number(ratio)} x", ratio >= least)
        if figures["in_flight"] == SATURATED:
            used_us = figures["gateways_us"]
            target = f"{name}: at most {GATEWAYS_US_MAX} µs in both gateways"
            yield Verdict(target, f"{number(used_us)} µs", used_us <= GATEWAYS_US_MAX)


def _processor(result: Result) -> Iterator[Verdict]:
    for route, entries in _routes(result, SATURATED):
        most = CPU_BY_FLOOR_MAX[_protocol(route)]
        ratios = [(entry.figures["cpu_by_floor"], entry.name.rpartition(", ")[2]) for entry in entries]
        yield Verdict(
            f"{route}: processor time at saturation at most {most:g} x floor",
            ", ".join(f"{number(ratio)} ({size})" for ratio, size in ratios),
            all(ratio <= most for ratio, _ in ratios),
        )


def _lone(result: Result) -> Iterator[Verdict]:
    for route, entries in _routes(result, LONE):
        entry = min(entries, key=lambda entry: entry.figures["payload_bytes"])
        floor_ms, p50_ms = entry.figures["floor_us"] / 1000, entry.figures["p50_ms"]
        yield Verdict(
            f"{route}: p50 of a lone request at most floor + {LONE_MORE_MS_MAX:g} ms",
            f"{number(p50_ms)} ms; the floor is {number(floor_ms)} ms",
            p50_ms <= floor_ms + LONE_MORE_MS_MAX,
        )


def _relay(result: Result) -> Iterator[Verdict]:
    for entry in result.group("envelopes"):
        protocol, _, where = entry.name.partition(" ")
        if where != "online":
            continue
        ratio, per_core_s = entry.figures["by_echo"], entry.figures["per_core_s"]
        least = BY_ECHO_MIN[protocol]
        enough = protocol == "rmb.2" and per_core_s >= PER_CORE_S_MIN
        other = f"{PER_CORE_S_MIN:,} envelopes per second and core, or " if protocol == "rmb.2" else ""
        yield Verdict(
            f"relay, {protocol}, online: {other}{least:g} of a plain echo",
            f"{number(per_core_s)} per second and core, {number(ratio)} of the echo",
            enough or ratio >= least,
        )


def _memory(result: Result) -> Iterator[Verdict]:
    for entry in result.group("idle sessions"):
        each = entry.figures["kib_each"]
        yield Verdict(
            f"{entry.name}: at most {SESSION_KIB_MAX:g} KiB resident for each",
            f"{number(each)} KiB",
            each <= SESSION_KIB_MAX,
        )


def _crowd(result: Result) -> Iterator[Verdict]:
    for entry in result.group("throughput")[1:]:
        ratio = entry.figures["by_few"]
        few = result.group("throughput")[0].name
        yield Verdict(
            f"throughput {entry.name} at least {BY_FEW_MIN:g} of that {few}", number(ratio), ratio >= BY_FEW_MIN
        )


def _large(result: Result) -> Iterator[Verdict]:
    others = [entry for entry in result.group("large") if not entry.figures["own"]]
    for protocol, entries in groupby(others, lambda entry: entry.name.partition(",")[0]):
        found = [(entry.figures["held_up_ms"], entry.name.partition(", ")[2]) for entry in entries]
        yield Verdict(
            f"{protocol}: a payload of 16 MiB holds up no other message for more than {HELD_UP_MS_MAX:g} ms",
            ", ".join(f"{number(held_ms)} ms ({stream})" for held_ms, stream in found),
            all(held_ms <= HELD_UP_MS_MAX for held_ms, _ in found),
        )


def _bridges(result: Result) -> Iterator[Verdict]:
    for entry in result.group("bridges")[:1]:
        per_s = entry.figures["per_s"]
        yield Verdict(f"a bridge: {BRIDGED_S_MIN:,} messages a second", number(per_s), per_s >= BRIDGED_S_MIN)


def _objects(result: Result) -> Iterator[Verdict]:
    for entry in result.group("objects"):
        ratio, peak_mib = entry.figures["by_plain"], entry.figures["peak_mib"]
        yield Verdict(
            f"objects, {entry.name}: at least {BY_COPY_MIN:g} of the speed of a plain copy", number(ratio),
            ratio >= BY_COPY_MIN,
        )  # fmt: skip
        yield Verdict(
            f"objects, {entry.name}: a bridge of less than {BRIDGE_MIB_MAX:g} MiB", number(peak_mib),
            peak_mib < BRIDGE_MIB_MAX,
        )  # fmt: skip
    for entry in result.group("objects: hashing"):
        ratio = entry.figures["by_piped"]
        target = f"hashing: at least {BY_ENCODE_MIN:g} of the speed of `bao encode` reading the same S3 object"
        yield Verdict(target, number(ratio), ratio >= BY_ENCODE_MIN)
    for entry in result.group("objects: messages"):
        ratio = entry.figures["busy_ms"] / entry.figures["quiet_ms"]
        target = f"a message beside a transfer that gives way: less than {BY_QUIET_MAX:g} times as long"
        yield Verdict(target, number(ratio), ratio < BY_QUIET_MAX)


def _px(result: Result) -> Iterator[Verdict]:
    cases = {f"{entry.group}/{entry.name}": entry.figures for entry in result.entries}
    cases |= {entry.group: entry.figures for entry in result.group("px: history")}
    for target, case, beside, figure, bound in PX_TARGETS:
        if case in cases:
            value = cases[case][figure] / (cases[beside][figure] if beside else 1)
            yield Verdict(f"px: {target} {bound:,g}", number(value), (value >= bound) == target.endswith("at least"))


def _topics(result: Result) -> Iterator[Verdict]:
    if cases := [entry.figures for entry in result.group("topics")]:
        per_s = min(case["per_s"] for case in cases)
        yield Verdict(f"a topic: {DELIVERED_S_MIN:,} deliveries a second", number(per_s), per_s >= DELIVERED_S_MIN)
        ratio = max(case["by_request"] for case in cases)
        yield Verdict("a delivery costs less than a request", f"{number(ratio)} x", ratio < DELIVERY_BY_REQUEST_MAX)
        mean = sum(case["redundancy"] for case in cases) / len(cases)
        yield Verdict(f"mean redundancy of payloads below {REDUNDANCY_MAX}", number(mean), mean < REDUNDANCY_MAX)


def _routes(result: Result, in_flight: int) -> Iterator[tuple[str, list[Entry]]]:
    """Cases with so many in flight, by "key protocol"."""
    entries = [entry for entry in result.group("requests") if entry.figures["in_flight"] == in_flight]
    for route, some in groupby(entries, lambda entry: entry.name.partition(",")[0]):
        yield route, list(some)


def _protocol(route: str) -> str:
    return route.rpartition(" ")[2]


_JUDGES: tuple[Callable[[Result], Iterator[Verdict]], ...] = (
    _against,
    _processor,
    _lone,
    _relay,
    _memory,
    _crowd,
    _large,
    _bridges,
    _objects,
    _topics,
    _px,
)
