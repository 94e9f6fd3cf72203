"""What the page of a relay says, in words."""

from relay.federation.outbound.health import BreakerState, RelayHealth
from relay.federation.outbound.known_relays import RelayStatus
from relay.http.status_view import numbers_of, view_of
from relay.monitoring.totals import Totals, read_totals
from relay.signin.invitations import InvitationRecord, InvitationUsage

NOW_S = 1_800_000_000.0
GOOD = 200, {"latency_ms": 4.2}


def remote(name: str, count: int, state: BreakerState, health: RelayHealth, *, paused: bool = False) -> RelayStatus:
    return RelayStatus(name, count, 100 * count, NOW_S - 90, state, paused, health)


def test_other_relays() -> None:
    """Who fails comes first, with the reason and what to type; nobody is blamed for a pause."""
    failed = RelayHealth(4, NOW_S + 20, "busy", "answered 503", NOW_S - 10)
    remotes = [
        remote("a.test", 0, BreakerState.CLOSED, RelayHealth()),
        remote("b.test", 12, BreakerState.OPEN, failed),
        remote("c.test", 3, BreakerState.CLOSED, RelayHealth(), paused=True),
    ]
    queues = view_of("me.test", GOOD, Totals(), remotes, None, NOW_S, listed=lambda _: True).tables[0]
    assert {row[0].text for row in queues.rows} == {one.name for one in remotes if one.count or one.paused}
    view = view_of("me.test", GOOD, Totals(), remotes, [], NOW_S)
    assert view.problems == (
        "b.test accepts no messages, and 12 are queued: answered 503. "
        "To retry now: `rmb-relay federation retry b.test`",
    )
    rows = [[cell.text for cell in row] for row in view.tables[1].rows]
    assert rows == [
        ["b.test", "next try in 20 s", "12", "90 s", "10 s ago: answered 503"],
        ["c.test", "paused by the operator", "3", "90 s", "none"],
        ["a.test", "works", "0", "-", "none"],
    ]


def test_from_metrics() -> None:
    """Totals over labels, refusals by reason."""
    text = """# HELP relay_message_rx Envelopes.
relay_message_rx 10
relay_direct_total 5
relay_backed_up_total 2
relay_message_tx 7
relay_worker_connections{worker="0"} 2
relay_worker_connections{worker="1"} 3
relay_refusals_total{reason="rate_messages"} 4
relay_refusals_total{reason="size"} 0
relay_store_may_evict 1
process_start_time_seconds 1.79999e+09
"""
    totals = read_totals(text)
    assert numbers_of(totals) == {"in": 13, "out": 7, "sessions": 5, "stored": 0}
    bad = 503, {"status": "failing", "step": "store", "reason": "the store is away"}
    view = view_of("me.test", bad, totals, [], None, NOW_S)
    assert (view.tone, view.state) == ("bad", "Messages do not flow: the store is away (step: store)")
    assert [[cell.text for cell in row] for row in view.tables[1].rows] == [["rate messages", "4"]]
    assert "noeviction" in view.problems[0] and view.about.endswith("running for 3 h")


def test_guests() -> None:
    """Who is there, who is away, and how long others may still come."""
    guests = [
        InvitationUsage(InvitationRecord("ann", 0, int(NOW_S) + 7200), [7, 8], [8], names={7: "lisbon"}),
        InvitationUsage(InvitationRecord("bob", 0, None), [], []),
        InvitationUsage(InvitationRecord("carl", 0, int(NOW_S) - 1), [9], []),
        InvitationUsage(InvitationRecord("dora", 0, None, once=True), [5], [5]),
    ]
    table = view_of("me.test", GOOD, Totals(), [], guests, NOW_S).tables[0]
    assert table.title == "Invited sites"
    assert [[cell.text for cell in row] for row in table.rows] == [
        ["ann", "twin 8", "lisbon (twin 7)", "for 2 h"],
        ["bob", "not used yet", "-", "for ever"],
        ["carl", "none", "twin 9", "no longer"],
        ["dora", "twin 5", "-", "no longer: used"],
    ]
    assert "rmb-relay invite" in view_of("me.test", GOOD, Totals(), [], [], NOW_S).tables[0].empty
