"""Each check finds its violations, and excuses only what it must."""

import pytest
import yaml

from tests.faults.shops.checker import CHECKS, Call, Event, History, Page, judge
from tests.faults.shops.pager import WAKE_S, scaled_rules
from tests.faults.shops.plan import MISHAPS, mishaps_of
from tests.support.processes import ROOT

ORDER, PHOTO = "order-faro-1", "photo-faro-1"
STARTS = {
    ("power", "office"): 100,
    ("database", "office"): 200,
    ("line", "faro"): 300,
    ("night", "faro"): 400,
    ("deployment", "faro"): 500,
    ("upgrade", "relay"): 600,
    ("disk", "porto"): 700,
    ("bug", "office"): 800,
    ("stock", "faro"): 1000,
}


def good_week():
    return History(
        shops=("faro",),
        wake_s=20,
        events=[Event(*what, start, start + 30, start + 40) for what, start in STARTS.items()],
        accepted={ORDER: "a", PHOTO: "b"},
        rows={ORDER: "a", PHOTO: "b"},
        runs=[(1, ORDER, 1), (2, PHOTO, 1), (801, "bug", 1), (829, "bug", 1)],
        prices=[("faro", {"tea": 2}, {"tea": 2})],
        scheduled={7: 310},
        price_starts={"faro": [(7, 311)]},
        calls=[Call(kind, "faro", 1, 2) for kind in ("stock", "tunnel", "till")],
        receipts={"faro": [1, 3]},
        hub={"faro": [1, 2, 3]},
        closings=[400, 900],
        reports=[401, 901],
        pages=[Page("handler_failed", "office", 825), Page("calls_failing", "faro", 1025)],
        bug_key="bug",
        tracked=[[(ORDER, "handled"), ("bug", "failed")], [(ORDER, "handled"), ("bug", "handled")]],
    )


def repeated(first, second, attempt=1):
    return lambda week: week.runs.extend([(first, "other", 1), (second, "other", attempt)])


def failed(kind, start):
    return lambda week: week.calls.append(Call(kind, "faro", start, start + 2, "502"))


def paged(*page):
    return lambda week: week.pages.append(Page(*page))


CASES = {
    "nothing": (None, lambda week: None),
    "a lost order": ("orders", lambda week: week.rows.pop(ORDER)),
    "a changed photo": ("orders", lambda week: week.rows.update({PHOTO: "c"})),
    "no orders": ("orders", lambda week: week.accepted.pop(ORDER)),
    "a repeat by a power cut": (None, repeated(99, 160)),
    "a retry without the database": (None, repeated(210, 240, attempt=2)),
    "a repeat without the database": ("handlers", repeated(210, 240)),
    "a repeat of what ended long before a power cut": ("handlers", repeated(50, 160)),
    "a repeat before a power cut": ("handlers", repeated(98, 99)),
    "a repeat by a dead line": ("handlers", repeated(299, 340)),
    "a third run of the bug's order": ("handlers", lambda week: week.runs.append((830, "bug", 1))),
    "a run that the log lacks": ("handlers", lambda week: week.runs.pop(1)),
    "an order that stays open": ("tracking", lambda week: week.tracked[1].append((PHOTO, "delivered"))),
    "a failure without a row": ("tracking", lambda week: week.tracked[0].pop()),
    "a handled row without a run": ("tracking", lambda week: week.tracked[1].append(("other", "handled"))),
    "no finished rows": ("tracking", lambda week: week.tracked[1].clear()),
    "an old price": ("prices", lambda week: week.prices.append(("faro", {"tea": 2}, {"tea": 3}))),
    "no prices": ("prices", lambda week: week.prices.clear()),
    "an early price": ("prices", lambda week: week.price_starts.update(faro=[(7, 309.9)])),
    "a price that waited for the line": ("prices", lambda week: week.price_starts.update(faro=[(7, 331)])),
    "a price that started twice": ("prices", lambda week: week.price_starts["faro"].append((7, 312))),
    "a price that never started": ("prices", lambda week: week.price_starts["faro"].clear()),
    "a price that met no dead line": ("prices", lambda week: vars(week.events[2]).update(start=310.5)),
    "a call on a dead line": (None, failed("stock", 299)),
    "a tunnel that is reconnecting": (None, failed("tunnel", 335)),
    "a call on a repaired line": ("calls", failed("stock", 335)),
    "a tunnel that has reconnected": ("calls", failed("tunnel", 341)),
    "a sale on a dead line": ("calls", failed("till", 310)),
    "a sale while the office is off": ("calls", failed("till", 110)),
    "a call in a deployment": ("calls", failed("stock", 510)),
    "a call in the upgrade": ("calls", failed("tunnel", 610)),
    "a call in another shop's mishap": ("calls", failed("stock", 710)),
    "only excused calls": ("calls", lambda week: week.events.append(Event("line", "faro", 0))),
    "a lost receipt": ("bridge", lambda week: week.hub["faro"].pop()),
    "a double receipt": ("bridge", lambda week: week.hub["faro"].append(3)),
    "swapped receipts": ("bridge", lambda week: week.hub["faro"].reverse()),
    "no receipts": ("bridge", lambda week: week.receipts.clear()),
    "a skipped job": ("nightly", lambda week: week.reports.pop()),
    "a job on yesterday's signals": ("nightly", lambda week: setattr(week, "reports", [401, 899])),
    "a dead program": ("unattended", lambda week: week.repairs.append("the bridge has ended")),
    "a page for a full disk": (None, paged("disk_exhausted", "porto", 725)),
    "a page long after a full disk": ("quiet", paged("disk_exhausted", "porto", 760)),
    "a page for a closed shop": ("quiet", paged("RmbDown", "faro", 425)),
    "a page for another site": ("quiet", paged("RmbDown", "faro", 125)),
    "another page beside the bug": ("quiet", paged("durable_failed", "faro", 825)),
    "a silent bug": ("woken", lambda week: week.pages.pop(0)),
    "a call that the bad deployment fails": (None, failed("stock", 1010)),
    "a sale beside the failing calls": ("calls", failed("till", 1010)),
    "failing calls that wake nobody": ("woken", lambda week: week.pages.pop()),
}


@pytest.mark.parametrize(("check", "change"), CASES.values(), ids=CASES)
def test_a_change_fails_exactly_its_check(check, change):
    week = good_week()
    change(week)
    assert [name for name, violations in judge(week).items() if violations] == ([check] if check else [])


def test_every_check_has_a_case():
    assert {check for check, _ in CASES.values()} == {None, *(check.__name__ for check in CHECKS)}


def test_a_week_has_every_mishap_and_one_upgrade():
    for seed in range(20):
        week = mishaps_of(seed, 7)
        assert (len(week), set(week), week.count("upgrade")) == (7, set(MISHAPS), 1)


def test_the_rules_differ_from_the_shipped_ones_only_in_their_durations():
    texts = (ROOT / "deploy/prometheus/alerts.yml").read_text(), scaled_rules(4)
    shipped, scaled = (yaml.safe_load(text)["groups"][0]["rules"] for text in texts)
    assert [rule | {"for": ""} for rule in scaled] == [rule | {"for": ""} for rule in shipped]
    assert {rule["for"] for rule in scaled if rule.get("labels", {}).get("level") == "wake"} == {f"{WAKE_S // 4}s"}
