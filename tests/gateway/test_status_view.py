"""What the page of a gateway says, in words."""

from typing import Any

from rmb_peer.gateway.monitoring.status_tables import ROWS_MAX
from rmb_peer.gateway.monitoring.status_view import numbers_of, view_of
from rmb_peer.inspection.queue_summary import Queue
from tests.monitoring.status_page.sample import LIVE, NOW_S


def live(**changes: Any) -> dict[str, Any]:
    return {**LIVE, "counts": {}, "in_flight": 0, "last_error": None, "relays": [], **changes}


def test_not_ready() -> None:
    """Starting is no failure yet; everything else is, with the reason."""
    starting = view_of(live(state="starting"), None, (False, {"reason": "starting: no answer yet"}), None, None)
    assert (starting.title, starting.tone, starting.state) == ("Gateway", "wait", "Starting: no answer yet")
    assert starting.tables[1].empty == "Redis could not be read."
    broken = view_of(live(), 7, (False, {"reason": "messages do not flow: no relay"}), [], "refuses writes: OOM")
    assert (broken.tone, broken.state) == ("bad", "Messages do not flow: no relay")
    assert broken.problems == ("Redis refuses writes: OOM",)


def test_problems() -> None:
    """What is wrong now, and what has just failed; not what failed long ago."""
    view = view_of(LIVE, 7, (True, {"relay_ms": 1.0}), [], None)
    assert view.problems == (
        "wss://relay2.example.org is not connected: connection refused",
        "80 s ago a message failed: no answer in time (twin 12)",
    )
    old = {"at_s": NOW_S - 3600, "text": "x"}
    assert view_of(live(last_error=old), 7, (True, {"relay_ms": 1.0}), [], None).problems == ()


def test_ordered_lists_that_stand_still() -> None:
    groups = [{"name": "well", "obstacle": None}, {"name": "bookings", "obstacle": "full"}]
    for trouble, told in ((None, ()), ("no majority", ("Ordered lists are stalled: no majority",))):
        view = view_of(live(order={"trouble": trouble, "groups": groups}), 7, (True, {"relay_ms": 1.0}), [], None)
        assert view.problems == (*told, "The ordered list bookings is blocked: full")


def test_what_waits() -> None:
    """The oldest first, no empty lists, and a number for those that have no room."""
    queues = [Queue("empty", "service", 0), *(Queue(f"q{n}", "service", 1, float(n)) for n in range(ROWS_MAX + 5))]
    table = view_of(live(), 7, (True, {"relay_ms": 1.0}), queues, None).tables[1]
    assert len(table.rows) == ROWS_MAX and table.note == "5 more are not shown"
    assert table.rows[0][0].text == f"q{ROWS_MAX + 4}" and table.rows[0][3].tone == "wait"


def test_open_connections_are_shown() -> None:
    def rows(count: int) -> list[list[str]]:
        connections = {"open": count, "through_lists": 1, "dropped": 0}
        tables = view_of(live(connections=connections), 7, (True, {"relay_ms": 1.0}), [], None).tables
        return [[cell.text for cell in row] for table in tables if table.title == "Connections" for row in table.rows]

    assert (rows(3), rows(0)) == ([["3", "1", "0"]], [])


def test_numbers() -> None:
    """Every way to fail counts."""
    counts = {"taken": 5, "queued": 2, "expired": 1, "refused": 1, "answered": 3}
    assert numbers_of(live(counts=counts, in_flight=4, error_responses=3)) == {
        "sent": 5,
        "queued": 2,
        "failed": 5,
        "in_flight": 4,
    }


def test_a_site_of_a_network_shows_its_groups_and_partners() -> None:
    network = {"name": "acme", "site": "porto", "groups": ["shops"], "confirmed_s_ago": 0, "overdue": False}
    network["partners"] = [{"name": "globex", "sites": 2, "shared": False}]
    view = view_of(live(network=network), 7, (True, {"relay_ms": 1.0}), [], None)
    rows = {table.title: [cell.text for row in table.rows for cell in row] for table in view.tables}
    assert (rows["Network"][:3], rows["Partners"]) == (["acme", "porto", "shops"], ["globex", "2", "no"])


def test_the_warning_for_a_mistyped_durable_command_says_how_to_cancel_it() -> None:
    queue = Queue("msgbus.ordr", "service", 1, 60.0).with_lifetimes([(NOW_S - 60, NOW_S + 86_400)], NOW_S)
    (card,) = view_of(live(), 7, (True, {"relay_ms": 1.0}), [queue], None).cards
    assert (card.code, card.level) == ("service_waiting", "warning") and "`rmb-peer cancel UID`" in card.remedy
