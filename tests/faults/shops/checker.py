"""Judges a week by what tills, PostgreSQL, NATS and Prometheus saw. Pure, and imports nothing from the product."""

from collections import defaultdict
from dataclasses import dataclass, field
from itertools import pairwise
from math import inf

RUNNING_S = 20
"""A crash can repeat only a handler that began at most this long before it."""

LATE_S = 5
"""A scheduled price may start this late. The product's two seconds hold for an idle site."""

_MAY_WAKE = {
    "bug": {"handler_failed"},
    "disk": {"disk_exhausted", "store_failing", "store_unsuitable"},
    "power": {"RmbDown"},
    "stock": {"calls_failing"},
}
"""The events that are not harmless, and the alerts that they may raise for their own site."""


@dataclass
class Event:
    """Something done to a site. At `end` its cause is gone, and at `recovered` the site has responded again."""

    kind: str
    site: str
    start: float
    end: float = inf
    recovered: float = inf


@dataclass
class Call:
    kind: str
    shop: str
    start: float
    end: float
    error: str = ""


@dataclass
class Page:
    """An alert with the level `wake`, and when it began to fire."""

    code: str
    site: str
    time: float


@dataclass
class History:
    """The observations of a run.

    Attributes:
        wake_s: how long a problem must last to wake an operator.
        accepted, rows: the key and digest of each order and photo that a shop accepted, and that PostgreSQL has.
        runs: the time, key and attempt of each start of a handler.
        prices: a shop, its prices and those in PostgreSQL, at each comparison.
        scheduled, price_starts: when each scheduled price is due, by id; for each shop, the ids it ran, and when.
        receipts, hub: for each shop, the numbers that its NATS server confirmed, and those in the hub's stream.
        closings, reports: when the last shop of each night began to signal, and when the nightly job ran.
        tracked: the key and state of each row of `where` at the shops, before the repair of the bug and at the end.
        repairs: what did not recover by itself.
    """

    shops: tuple[str, ...]
    wake_s: float
    events: list[Event] = field(default_factory=list)
    accepted: dict[str, str] = field(default_factory=dict)
    rows: dict[str, str] = field(default_factory=dict)
    runs: list[tuple[float, str, int]] = field(default_factory=list)
    prices: list[tuple[str, dict | None, dict]] = field(default_factory=list)
    scheduled: dict[int, float] = field(default_factory=dict)
    price_starts: dict[str, list[tuple[int, float]]] = field(default_factory=dict)
    calls: list[Call] = field(default_factory=list)
    receipts: dict[str, list[int]] = field(default_factory=dict)
    hub: dict[str, list[int]] = field(default_factory=dict)
    closings: list[float] = field(default_factory=list)
    reports: list[float] = field(default_factory=list)
    tracked: list[list[tuple[str, str]]] = field(default_factory=list)
    repairs: list[str] = field(default_factory=list)
    pages: list[Page] = field(default_factory=list)
    bug_key: str = ""


def orders(history):
    for key, digest in history.accepted.items():
        if history.rows.get(key) != digest:
            yield f"{key} was accepted, but is {'different' if key in history.rows else 'missing'} in PostgreSQL"
    for start in (f"{kind}-{shop}" for kind in ("order", "photo") for shop in history.shops):
        if not any(key.startswith(start) for key in history.accepted):
            yield f"no {start} was accepted"


def handlers(history):
    runs = defaultdict(list)
    for time, key, attempt in sorted(history.runs):
        runs[key].append((time, attempt))
    for key in history.rows.keys() - runs.keys():
        yield f"the log has no run for {key}"
    for key, own in runs.items():
        for first, second in pairwise(own[1:] if key == history.bug_key else own):
            if not any(_repeats(event, *first, *second) for event in history.events):
                yield f"the handler of {key} ran again at {second[0]:.1f}, without a crash"


def _repeats(event, time, attempt, next_time, next_attempt):
    if event.site != "office" or not (event.start - RUNNING_S <= time <= event.end and event.start <= next_time):
        return False
    return event.kind == "power" or (event.kind == "database" and next_attempt > attempt)  # the handler asked for it


def tracking(history):
    """A power cut or a full disk can cost the journal a finished message, so only most of those need a row."""
    ran = {key for _, key, _ in history.runs}
    if len(history.tracked) != 2:
        yield "the rows were not read twice"
    for rows, expected in zip(history.tracked, ({(history.bug_key, "failed")}, set()), strict=False):
        handled = {key for key, state in rows if state == "handled"}
        if (found := {row for row in rows if row[1] != "handled"}) != expected:
            yield f"the open rows are {sorted(found)}, and not {sorted(expected)}"
        if handled - ran:
            yield f"{sorted(handled - ran)} are listed as handled, but no handler has had them"
        if len(handled) < len(history.accepted) / 2:
            yield f"only {len(handled)} of {len(history.accepted)} are listed as handled"


def prices(history):
    for shop, seen, expected in history.prices:
        if seen != expected:
            yield f"{shop} has the prices {seen}, and the office {expected}"
    for shop in set(history.shops) - {shop for shop, _, expected in history.prices if expected}:
        yield f"no price of {shop} was compared"
    for number, due in history.scheduled.items():
        if not any(event.kind == "line" and event.start < due < event.end for event in history.events):
            yield f"no line was down when price {number} was due"
        for shop in history.shops:
            delays = [time - due for started, time in history.price_starts[shop] if started == number]
            if len(delays) != 1 or not 0 <= delays[0] <= LATE_S:
                yield f"{shop} started price {number} not once and on time, but with the delays {delays}"


def calls(history):
    judged = judged_calls(history)
    for call in judged:
        if call.error:
            yield f"a {call.kind} call to {call.shop} at {call.start:.1f} failed: {call.error}"
    expected = {(kind, shop) for kind in ("stock", "tunnel", "till") for shop in history.shops}
    for kind, shop in expected - {(call.kind, call.shop) for call in judged}:
        yield f"no {kind} call to {shop} was judged"


def judged_calls(history):
    """Return the calls that had to succeed."""
    return [call for call in history.calls if not any(_hinders(event, call) for event in history.events)]


def _hinders(event, call):
    kinds = {
        "till": ("power", "night", "disk", "deployment"),  # a shop sells without its link
        "stock": ("power", "night", "disk", "line", "stock"),
        "tunnel": ("power", "night", "disk", "line", "address", "deployment"),
    }[call.kind]
    is_caller_off = (event.kind, event.site) == ("power", "office") and call.kind != "till"
    # The proxy does not wait for a site that is still reconnecting, and free space is noticed only after a moment.
    end = event.recovered if call.kind == "tunnel" or event.kind == "disk" else event.end
    overlaps = call.start <= end and event.start <= call.end
    return overlaps and (is_caller_off or (event.site == call.shop and event.kind in kinds))


def bridge(history):
    for shop in history.shops:
        sent, copied = history.receipts.get(shop, []), history.hub.get(shop, [])
        if not sent:
            yield f"{shop} published no receipt"
        if missing := set(sent) - set(copied):
            yield f"the hub lacks the receipts {sorted(missing)} of {shop}"
        if copied != sorted(set(copied)):
            yield f"the hub has receipts of {shop} twice or out of order"


def nightly(history):
    if not history.closings or len(history.reports) != len(history.closings):
        yield f"the nightly job ran {len(history.reports)} times in {len(history.closings)} nights"
    for night, (closing, report) in enumerate(zip(history.closings, history.reports, strict=False), 1):
        if report < closing:
            yield f"the job of night {night} ran before the last shop's signal"


def unattended(history):
    yield from history.repairs


def quiet(history):
    for page in history.pages:
        if not any(_wakes(event, page, history.wake_s) for event in history.events):
            yield f"{page.code} at {page.site} woke the operator at {page.time:.1f}"


def woken(history):
    bugs = [event for event in history.events if event.kind == "bug"]
    if not any(_wakes(bug, page, history.wake_s) for bug in bugs for page in history.pages):
        yield "the bug in the handler did not wake the operator"
    for event in history.events:
        if event.kind == "stock" and not any(_wakes(event, page, history.wake_s) for page in history.pages):
            yield f"the failing stock calls at {event.site} did not wake the operator"


def _wakes(event, page, wake_s):
    is_meanwhile = event.start <= page.time <= event.recovered + wake_s / 2  # Prometheus sees the end a little later
    return is_meanwhile and page.site == event.site and page.code in _MAY_WAKE.get(event.kind, ())


CHECKS = (orders, handlers, tracking, prices, calls, bridge, nightly, unattended, quiet, woken)


def judge(history):
    """Return the violations of each check."""
    return {check.__name__: list(check(history)) for check in CHECKS}
