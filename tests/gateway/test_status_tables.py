"""The status page's tables of peers, services, recent messages and dead letters."""

import json

from rmb_peer.gateway.monitoring import status_source
from rmb_peer.gateway.monitoring.status_tables import (
    TEXT_CHARS_MAX,
    Activity,
    activity_tables,
    dead_group_tables,
    with_names,
)
from rmb_peer.inspection.dead_letter import Letter
from rmb_peer.inspection.queue_summary import Queue
from rmb_peer.inspection.recent_messages import RecentMessage
from rmb_peer.monitoring.status_page.view import Table
from rmb_peer.queues import keys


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
    assert len(table.rows[0][3].text) == TEXT_CHARS_MAX + 1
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
        valkey_client.xadd(keys.DEAD, {"kind": "request", "raw": raw, "reason": "expired"})
    _, queues, _, activity = status_source.GatewaySource(None, valkey_url)._read_store()
    (table,) = dead_group_tables(activity, queues, 0.0)
    assert [row[:4] for row in texts(table)] == [["lisbon", "c", "2", "expired"], ["lisbon", "b", "1", "expired"]]
    assert table.note.startswith("The newest 3 of 4.") and "payload" not in repr(activity)
