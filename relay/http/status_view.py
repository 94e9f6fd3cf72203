"""Contents of the relay's status page, built by pure functions."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from relay.federation.outbound.health import BreakerState
from relay.federation.outbound.known_relays import RelayStatus
from relay.monitoring.problems import FailingRelay, counted_only, readiness_notices, relay_notices
from relay.monitoring.registry_copy import copy_status
from relay.monitoring.totals import Totals, carried
from relay.signin.invitations import InvitationUsage
from rmb_peer import __version__
from rmb_peer.monitoring.status_page.history import Series
from rmb_peer.monitoring.status_page.view import Cell, Table, Tone, View, shortened
from rmb_peer.protocol.site_names import twin_labels
from rmb_peer.runtime.display.durations import span_text

SERIES = (
    Series("in", "Messages in"),
    Series("out", "Messages out"),
    Series("sessions", "Connected gateways", is_rate=False),
    Series("stored", "Waiting in mailboxes", is_rate=False),
)

ROWS_MAX = 100
"""Maximum number of rows in a table of the relay's status page.

It is limited because untrusted senders can make this relay list any number of other relays.
"""


def numbers_of(totals: Totals) -> dict[str, float]:
    """Return the values for the status page's charts: messages in and out, connected sessions and stored messages."""
    return {
        "in": carried(totals.sums.get, "in") or 0.0,
        "out": carried(totals.sums.get, "out") or 0.0,
        "sessions": totals.sums.get("relay_worker_connections", 0.0),
        "stored": totals.sums.get("relay_stored_messages", 0.0),
    }


def view_of(
    name: str,
    ready: tuple[int, Mapping[str, Any]],
    totals: Totals,
    remotes: Sequence[RelayStatus],
    guests: Sequence[InvitationUsage] | None,
    now_s: float,
    *,
    listed: Callable[[str], bool] | None = None,
) -> View:
    """Return the contents of the status page, apart from the charts.

    Args:
        name: the relay's name.
        ready: the status and body of `/readyz`.
        totals: the current values of the relay's metrics.
        remotes: other relays that have or had queued messages.
        guests: the invited guests; `None` if no invitation is required or Redis is unavailable.
        now_s: the Unix time in seconds.
        listed: in a named network, which adds tables of its sites and relays: whether those cover a remote relay.
    """
    notices = relay_notices(ready, totals.sums.get, failing_relays(remotes))
    outage = next(readiness_notices(*ready), None)
    state = outage.problem.cause if outage else f"Messages flow: one went in and out in {ready[1]['latency_ms']:.0f} ms"
    started_s = totals.sums.get("process_start_time_seconds")
    age = "" if started_s is None else f", running for {span_text(max(0.0, now_s - started_s))}"
    if copy := copy_status(totals.sums.get):
        age += f"; registry copy: {copy['summary']}"
    invited = [] if guests is None else [(_guests if listed is None else _open_invitations)(guests, now_s)]
    others = [one for one in remotes if listed is None or one.count or one.paused or not listed(one.name)]
    title = "Other relays" if listed is None else "Queues for other relays"
    return View(
        title=f"Relay {name}",
        about=f"rmb-relay {__version__}{age}",
        tone="bad" if outage else "good",
        state=state,
        tables=(*invited, *([_others(title, others, now_s)] if others or listed is None else []), _refusals(totals)),
    ).with_problems((*notices, *counted_only(totals.problems, notices)))


def failing_relays(remotes: Sequence[RelayStatus]) -> list[FailingRelay]:
    """Return the remote relays whose circuit breaker is not closed."""
    return [
        FailingRelay(remote.name, remote.count, remote.health.error)
        for remote in remotes
        if remote.state is not BreakerState.CLOSED
    ]


def _guests(guests: Sequence[InvitationUsage], now_s: float) -> Table:
    rows = []
    for guest in guests:
        ticket = guest.ticket
        twins = guest.twins
        connected = guest.connected
        until = _open_for(guest, now_s) or ("no longer: used" if ticket.is_used_up(twins) else "no longer")
        if not twins:
            state = Cell("not used yet", "wait")
        elif connected:
            state = Cell(twin_labels(connected, guest.names), "good")
        else:
            state = Cell("none", "bad")
        away = twin_labels((twin for twin in twins if twin not in connected), guest.names)
        rows.append((Cell(ticket.name), state, Cell(away or "-"), Cell(until)))
    empty = "No invitations yet: rmb-relay invite --for NAME"
    return Table("Invited sites", ("for", "connected", "offline", "open"), tuple(rows), empty)


def _open_invitations(guests: Sequence[InvitationUsage], now_s: float) -> Table:
    rows = tuple((Cell(one.ticket.name), Cell(until)) for one in guests if (until := _open_for(one, now_s)))
    return Table("Open invitations", ("for", "open"), rows, "None.")


def _open_for(guest: InvitationUsage, now_s: float) -> str | None:
    until_s = guest.ticket.until_s
    if guest.ticket.is_used_up(guest.twins):
        return None
    return "for ever" if until_s is None else f"for {span_text(until_s - now_s)}" if until_s > now_s else None


def _others(title: str, remotes: Sequence[RelayStatus], now_s: float) -> Table:
    rows = [
        (
            Cell(remote.name),
            Cell(*_state(remote, now_s), retry=remote.name if can_retry(remote) else ""),
            Cell(str(remote.count)),
            Cell(span_text(max(0.0, now_s - remote.oldest_at_s)) if remote.count else "-"),
            Cell(
                f"{span_text(max(0.0, now_s - remote.health.failed_at_s))} ago: {remote.health.error}"
                if remote.health.failed_at_s
                else "none"
            ),
        )
        for remote in sorted(remotes, key=lambda one: (-one.count, one.name))
    ]
    shown, note = shortened(rows, ROWS_MAX)
    heads = ("relay", "state", "waiting", "oldest", "last failure")
    return Table(title, heads, shown, "Nothing was sent to other relays yet.", note)


def can_retry(remote: RelayStatus) -> bool:
    """Return whether the status page shows a retry button for a remote relay.

    It does if sending to that relay is failing, messages are queued for it, and the operator has not paused it.
    """
    return bool(remote.count and remote.health.failures and not remote.paused)


def _state(remote: RelayStatus, now_s: float) -> tuple[str, Tone]:
    if remote.paused:
        return "paused by the operator", "wait"
    if remote.health.failures:
        pause_s = remote.health.retry_at_s - now_s
        return ("tried now" if pause_s <= 0 else f"next try in {span_text(pause_s)}"), "bad"
    return "works", "good"


def _refusals(totals: Totals) -> Table:
    counted = sorted(totals.refusals.items(), key=lambda one: -one[1])
    rows = tuple((Cell(reason.replace("_", " ")), Cell(f"{count:.0f}")) for reason, count in counted if count)
    return Table("Refused since the start", ("because of", "times"), rows, "Nothing.")
