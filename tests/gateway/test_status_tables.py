"""The status page's tables of peers, services, recent messages and dead letters."""

import json

import pytest

from rmb_peer.durable.letters.letter import Letter
from rmb_peer.gateway.monitoring import status_searches, status_source
from rmb_peer.gateway.monitoring.status_tables import (
    ROWS_MAX,
    TEXT_CHARS_MAX,
    Activity,
    activity_tables,
    dead_group_tables,
    one_way_table,
    with_names,
)
from rmb_peer.inspection.queue_summary import Queue
from rmb_peer.inspection.recent_messages import RecentMessage
from rmb_peer.monitoring.status_page.view import Table
from rmb_peer.queues import keys
from rmb_peer.queues.codec.tracking import NO_ROW, Query, Row


def texts(table: Table) -> list[list[str]]:
    return [[cell.text for cell in row] for row in table.rows]


def test_services_with_waiting_requests_come_first() -> None:
    queues = [Queue("msgbus.typo", "service", 3, 5.0), Queue("msgbus.add", "in service, leased", 1)]
    services = activity_tables(Activity({}, {"add": 2, "gone": 0}, [], []), queues, 7, 100.0)[1]
    assert [row[:4] for row in texts(services)] == [
        ["typo", "unknown", "0", "3"],
        ["add", "2", "1", "0"],
        ["gone", "none", "0", "0"],
    ]


def test_peers_include_unnamed_callers_but_not_the_own_site() -> None:
    recent = [RecentMessage("u", 90.0, "in", (5,), ("5",), "add", "answered", "")]
    recent.append(RecentMessage("v", 80.0, "out", (999,), ("999",), "add", "failed", "unknown twin"))
    messages, _, peers, _ = activity_tables(Activity({7: "porto", 9: "lisbon"}, {}, recent, []), [], 7, 100.0)
    assert [row[:2] for row in texts(peers)] == [["(no name)", "5"], ["lisbon", "9"]]
    assert (messages.rows[0][0].find, messages.rows[0][1].text) == ("u", "from 5")


def test_dead_letters_have_short_reasons_and_no_payload() -> None:
    letters = [Letter("1-0", 1.0, "request", "x" * 10_000, b"the payload", "u", "")]
    table = activity_tables(Activity({}, {}, [], letters), [Queue(keys.DEAD, "dead letters", 40)], 7, 100.0)[3]
    assert len(table.rows[0][3].text) == TEXT_CHARS_MAX
    assert "payload" not in repr(table)
    assert table.note.startswith("The newest 1 of 40.")


def test_texts_get_the_names_of_their_twins() -> None:
    names = {7: "porto", 9: "lisbon"}
    assert with_names("twin 7 is late (twin 9), twin 77", names) == "porto (twin 7) is late (lisbon, twin 9), twin 77"
    assert with_names("porto (twin 7) is late", names) == "porto (twin 7) is late"


def test_the_page_groups_only_the_newest_letters(valkey_client, valkey_url, monkeypatch) -> None:
    monkeypatch.setattr(status_source, "GROUPED_MAX", 3)
    valkey_client.hset(keys.NAMES, "7", "lisbon")
    for command in "abcc":
        raw = json.dumps({"dst": [7], "cmd": command, "dat": "the payload"})
        valkey_client.xadd(keys.DEAD, {"kind": "request", "raw": raw, "reason": "expired", "ending": "failed"})
    _, queues, _, activity = status_source.GatewaySource(None, valkey_url)._read_store()
    (table,) = dead_group_tables(activity, queues, 0.0)
    assert [row[:5] for row in texts(table)] == [
        ["lisbon", "c", "2", "failed", "expired"],
        ["lisbon", "b", "1", "failed", "expired"],
    ]
    assert table.note.startswith("The newest 3 of 4.") and "payload" not in repr(activity)


def test_only_a_handled_message_is_green() -> None:
    recent = [
        RecentMessage("u", 90.0, "out", (), (), "add", "delivered", "a service has finished it"),
        RecentMessage("v", 80.0, "out", (), (), "add", "under way", "delivered; waiting for the service"),
    ]
    rows = activity_tables(Activity({}, {}, recent, []), [], 7, 100.0)[0].rows
    assert [(row[4].text, row[4].tone) for row in rows] == [(recent[0].summary, "good"), (recent[1].summary, "wait")]


def test_a_row_links_to_its_site_and_shows_its_latest_state() -> None:
    row = Row("oslo", "waiting", None, key="k", uid="u", command="add")
    table = one_way_table([row, row._replace(state="failed", work="not run", why="expired")], is_complete=True)
    assert (texts(table), table.note) == ([["k", "oslo", "add", "failed", "-", "not run; expired"]], "")
    assert (table.rows[0][0].find, table.rows[0][0].site) == ("u", "oslo")


@pytest.mark.parametrize(("count", "note"), [(0, "Only some messages were"), (ROWS_MAX + 1, "More than 100 rows")])
def test_the_table_asks_for_one_page_and_says_that_there_are_more(monkeypatch, count, note) -> None:
    queries = []

    def gateway_page(_store, query):
        queries.append(query)
        return [Row("oslo", "waiting", 1, uid=str(number)) for number in range(count)], "more"

    monkeypatch.setattr(status_searches, "gateway_page", gateway_page)
    wanted = {"state": "waiting", "site": " oslo", "command": "add", "older_than_s": "60"}
    table = status_searches.read_messages(wanted, None)["table"]
    assert queries == [Query("", ["waiting"], ["oslo"], "add", 60, ROWS_MAX + 1)]
    assert (len(table.rows), table.note.startswith(note), NO_ROW in table.empty) == (min(count, ROWS_MAX), True, True)
