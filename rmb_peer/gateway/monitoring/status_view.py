"""The content of a gateway's status page, built from its status data. No I/O."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from rmb_peer.gateway.monitoring.status_tables import (
    ROWS_MAX,
    Activity,
    activity_tables,
    dead_group_tables,
    durable_tables,
    oldest_cell,
)
from rmb_peer.inspection.durable_messages import with_names
from rmb_peer.inspection.health import gateway_problems
from rmb_peer.inspection.network_text import age_text
from rmb_peer.inspection.queue_summary import Queue
from rmb_peer.monitoring.status_page.history import Series
from rmb_peer.monitoring.status_page.view import Cell, Table, Tone, View, shortened
from rmb_peer.runtime.display.durations import span_text

SERIES = (
    Series("sent", "Requests from local programs"),
    Series("queued", "Requests for local services"),
    Series("failed", "Messages that failed"),
    Series("in_flight", "Outgoing messages in flight", is_rate=False),
)

RECENT_S = 600.0
"""Seconds after a message has failed during which the status page mentions that failure below the problems."""

_FAILURES = ("refused", "not-sent", "answered-error", "expired", "unshared", "not-queued", "service-failed")


def numbers_of(live: Mapping[str, Any]) -> dict[str, float]:
    """Return the numbers that the status page plots: messages sent, queued, failed and in flight.

    `live` is the gateway's current status data.
    """
    counts = live["counts"]
    return {
        "sent": counts.get("taken", 0),
        "queued": counts.get("queued", 0),
        "failed": sum(counts.get(code, 0) for code in _FAILURES) + live["error_responses"],
        "in_flight": live["in_flight"],
    }


def view_of(
    live: Mapping[str, Any],
    twin: int | None,
    readiness: tuple[bool, Mapping[str, Any]],
    queues: Sequence[Queue] | None,
    store_problem: str | None,
    activity: Activity | None = None,
) -> View:
    """Build the content of the status page, except for the charts.

    Args:
        live: the gateway's current state and counters, from `StatusCollector.live`, and `StoreReader.site_facts`.
        twin: the gateway's twin id, once it is known.
        readiness: the result of the readiness check and its details.
        queues: the length of each Redis list; `None` if Redis could not be read.
        store_problem: why Redis rejects writes or may lose entries.
        activity: peers, services and messages; `None` if Redis could not be read.
    """
    ready, facts = readiness
    tone: Tone = "good" if ready else "wait" if live["state"] == "starting" else "bad"
    if not ready:
        state = _sentence(str(facts.get("reason", "not ready")))
    elif "waits_for" in facts:
        state = f"Standby: waits for {facts['waits_for']}"
    else:
        state = f"Messages flow: one went to the relay and back in {facts['relay_ms']:.0f} ms"
    about = f"rmb-peer {live['version']}, running for {span_text(live['at_s'] - live['started_at_s'])}"
    names = activity.names if activity else {}
    name = names.get(twin or 0)
    title = "Gateway" if twin is None else f"Gateway {name} (twin {twin})" if name else f"Gateway of twin {twin}"
    more = activity_tables(activity, queues or (), twin, live["at_s"]) if activity else ()
    problems = gateway_problems(live, store_problem, queues or ())
    view = View(
        title=title,
        about=f"{about}; {live['roles']}" if "roles" in live else about,
        tone=tone,
        state=state,
        tables=(
            *durable_tables(queues or ()),
            *(dead_group_tables(activity, queues or (), live["at_s"]) if activity else ()),
            *more,
            *_connections(live),
            *_network(live),
            _relays(live),
            _waiting(queues),
            _refusals(live),
        ),
        can_search=True,
    ).with_problems((one._replace(cause=with_names(one.cause, names)), one.cause) for one in problems)
    return replace(view, problems=(*view.problems, *_recent_failure(live, names)))


def _recent_failure(live: Mapping[str, Any], names: Mapping[int, str]) -> Iterator[str]:
    error = live["last_error"]
    if error is not None and live["at_s"] - error["at_s"] < RECENT_S:
        yield f"{span_text(live['at_s'] - error['at_s'])} ago a message failed: {with_names(error['text'], names)}"


def _connections(live: Mapping[str, Any]) -> list[Table]:
    connections = live.get("connections")
    if not connections or not (connections["open"] or connections["dropped"]):
        return []
    row = tuple(Cell(str(connections[name])) for name in ("open", "through_lists", "dropped"))
    return [Table("Connections", ("open", "through Redis lists", "frames dropped"), (row,), "")]


def _network(live: Mapping[str, Any]) -> list[Table]:
    if not (network := live.get("network")):
        return []
    texts = network["name"] or "unknown", network["site"] or "(no name)", ", ".join(network["groups"]) or "none"
    row = (*map(Cell, texts), Cell(age_text(network), "bad" if network["overdue"] else "good"))
    tables = [Table("Network", ("network", "this site", "groups", "directory"), (row,), "")]
    if partners := network.get("partners"):
        rows = [
            (Cell(one["name"]), Cell(str(one["sites"])), Cell("yes" if one["shared"] else "no")) for one in partners
        ]
        shown, note = shortened(rows, ROWS_MAX)
        tables.append(Table("Partners", ("partner", "sites shared by it", "this site is shared"), shown, "", note))
    return tables


def _relays(live: Mapping[str, Any]) -> Table:
    rows = []
    for relay in live["relays"]:
        error = relay["last_error"]
        state = Cell("connected", "good") if relay["connected"] else Cell("not connected", "bad")
        last = "none" if error is None else f"{span_text(live['at_s'] - error['at_s'])} ago: {error['text']}"
        round_trip = "-" if relay["rtt_ms"] is None else f"{relay['rtt_ms']:g} ms"
        rows.append((Cell(relay["url"]), state, Cell(round_trip), Cell(str(relay["unconfirmed"])), Cell(last)))
    heads = ("relay", "state", "round trip", "unconfirmed", "last failure")
    return Table("Relays", heads, tuple(rows), "The gateway has not begun to connect.")


def _waiting(queues: Sequence[Queue] | None) -> Table:
    heads = ("list", "what", "entries", "oldest")
    title = "Queues"
    if queues is None:
        return Table(title, heads, (), "Redis could not be read.")
    full = sorted((queue for queue in queues if queue.entries), key=lambda queue: -(queue.oldest_s or 0))
    rows = [
        (
            Cell(queue.name),
            Cell(queue.what),
            Cell(str(queue.entries)),
            oldest_cell(queue),
        )
        for queue in full
    ]
    shown, note = shortened(rows, ROWS_MAX)
    return Table(title, heads, shown, "All queues are empty.", note)


def _refusals(live: Mapping[str, Any]) -> Table:
    rows = tuple((Cell(reason), Cell(str(count))) for reason, count in live["refused"].items() if count)
    return Table("Requests rejected since startup", ("reason", "count"), rows, "None.")


def _sentence(text: str) -> str:
    return text[:1].upper() + text[1:]
