"""The status page's tables of peers, services, recent messages and dead letters. No I/O, and no payloads."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from rmb_peer.durable.letters.letter import Letter
from rmb_peer.inspection.dead_groups import LetterGroup
from rmb_peer.inspection.durable_messages import queue_label, with_names
from rmb_peer.inspection.queue_summary import Queue
from rmb_peer.inspection.recent_messages import RecentMessage
from rmb_peer.inspection.row_texts import HEADS, row_texts
from rmb_peer.inspection.store_reader import DurableQueue
from rmb_peer.monitoring.status_page.view import Cell, Table, Tone, shortened
from rmb_peer.queues import keys
from rmb_peer.queues.codec.tracking import NO_ROW, Row
from rmb_peer.runtime.display.durations import span_text
from rmb_peer.runtime.display.error_text import abridged, without_wire_prefix

ROWS_MAX = 100
"""Maximum number of rows in a table; a gateway may have thousands of lists or peers."""

STALE_S = 60.0
"""Age of a list's oldest entry above which the status page highlights the list."""

TEXT_CHARS_MAX = 300
"""Maximum length shown of a text that another site or a local program chose."""

_STATE_TONES: Mapping[str, Tone] = {"handled": "good", "failed": "bad", "cancelled": ""}
_OUTCOME_TONES: Mapping[str, Tone] = {"answered": "good", "delivered": "good", "failed": "bad"}


@dataclass(frozen=True, slots=True)
class Activity:
    """What a gateway's Redis holds about its peers, services and messages.

    Attributes:
        names: the verified site names, by twin id.
        workers: the number of live workers of each announced command; `None` if its service uses no leases.
        recent: the newest requests, newest first.
        letters: the newest dead letters, newest first.
        groups: more of the newest dead letters, in groups.
    """

    names: Mapping[int, str]
    workers: Mapping[str, int | None]
    recent: Sequence[RecentMessage]
    letters: Sequence[Letter]
    groups: Sequence[LetterGroup] = ()


def activity_tables(activity: Activity, queues: Sequence[Queue], twin: int | None, now_s: float) -> list[Table]:
    """Return the four tables for the gateway of `twin`. `now_s` is Unix seconds."""
    return [
        _recent(activity.recent, activity.names, now_s),
        _services(activity.workers, queues),
        _peers(activity, twin, now_s),
        _dead_letters(activity, queues, now_s),
    ]


def durable_tables(queues: Sequence[Queue]) -> list[Table]:
    """Return the table of the sites for which durable messages wait; none if there are no such messages."""
    durable = [one for one in queues if isinstance(one, DurableQueue)]
    has_files = any(one.file_bytes for one in durable)
    rows = [
        (
            Cell(queue_label(one.site, one.twin)),
            Cell(str(one.entries)),
            oldest_cell(one),
            *[Cell(one.files)] * has_files,
            Cell(_short(one.reason)),
        )
        for one in durable
    ]
    shown, note = shortened(rows, ROWS_MAX)
    head = ("for", "waiting", "oldest", *["files"] * has_files, "reason")
    return [Table("Durable messages", head, shown, "", note)] if rows else []


def dead_group_tables(activity: Activity, queues: Sequence[Queue], now_s: float) -> list[Table]:
    """Return the table of the dead letters' groups; none if there are no dead letters."""
    rows = tuple(
        (
            Cell(one.site or "-"),
            Cell(one.command or "-"),
            Cell(str(one.letters)),
            Cell(one.work or "-"),
            Cell(with_names(one.reason, activity.names)),
            _ago(one.at_s, now_s),
        )
        for one in activity.groups
    )
    note = _dead_note(sum(one.letters for one in activity.groups), queues, "list")
    heads = ("site", "command", "letters", "work", "reason", "newest")
    return [Table("Dead letters by site, command and reason", heads, rows, "", note)] if rows else []


def one_way_table(found: Sequence[Row], *, is_complete: bool) -> Table:
    """Return the table of `rmb-peer where --state`. `is_complete` says whether the gateway has searched all places."""
    rows = []
    for row in {(one.site, one.uid): one for one in found}.values():  # a message that moves on is read again
        name, site, command, state, since, why = map(_short, row_texts(row))
        rows.append(
            (
                Cell(name or "-", find=row.uid, site=row.site),
                Cell(site),
                Cell(command),
                Cell(state, _STATE_TONES.get(state, "wait")),
                Cell(since or "-"),
                Cell(why or "-"),
            )
        )
    note = ""
    if len(rows) > ROWS_MAX or not is_complete:
        extent = f"More than {ROWS_MAX} rows match" if len(rows) > ROWS_MAX else "Only some messages were searched"
        note = f"{extent}, so this list is incomplete. Choose a state or a site, or use rmb-peer where --state."
    empty = f"No message matches{'' if is_complete else ' so far'}. {NO_ROW}."
    return Table("One-way messages", HEADS, tuple(rows[:ROWS_MAX]), empty, note)


def oldest_cell(queue: Queue) -> Cell:
    """Return the age of a list's oldest entry, highlighted if it is stale."""
    return Cell(span_text(queue.oldest_s), "wait" if (queue.oldest_s or 0) > STALE_S else "")


def _recent(messages: Sequence[RecentMessage], names: Mapping[int, str], now_s: float) -> Table:
    rows = tuple(
        (
            Cell(_short(one.command or "(unknown)"), find=one.uid),
            Cell(f"{'to' if one.direction == 'out' else 'from'} {', '.join(one.peers)}" if one.peers else "-"),
            Cell(_short(one.key) or "-"),
            _ago(one.at_s, now_s),
            Cell(
                one.verdict if one.verdict == "answered" else with_names(_short(one.summary), names),
                _OUTCOME_TONES.get(one.verdict, "wait"),
            ),
        )
        for one in messages
    )
    return Table("Recent messages", ("command", "peer", "key", "when", "outcome"), rows, "No recent requests.")


def _services(workers: Mapping[str, int | None], queues: Sequence[Queue]) -> Table:
    lists = {one.name.removeprefix(keys.COMMAND_PREFIX): one for one in queues if one.what == "service"}
    leased = {one.name: one.entries for one in queues if one.what == "in service, leased"}
    rows = []
    for command in sorted({*workers, *lists}, key=lambda command: (command not in lists, command)):
        queue = lists.get(command) or Queue(keys.command_list(command), "service", 0)
        count = workers.get(command)
        working = Cell("unknown") if count is None else Cell(str(count), "good") if count else Cell("none", "bad")
        busy = Cell(str(leased.get(queue.name, 0)))
        rows.append((Cell(_short(command)), working, busy, Cell(str(queue.entries)), oldest_cell(queue)))
    shown, note = shortened(rows, ROWS_MAX)
    heads = ("command", "workers", "in progress", "waiting", "oldest")
    return Table("Services", heads, shown, "No service has announced a command, and no request is waiting.", note)


def _peers(activity: Activity, own_twin: int | None, now_s: float) -> Table:
    names = activity.names
    last = {
        twin: message
        for message in reversed(activity.recent)
        for twin in message.twins
        # Any other twin may not exist.
        if twin in names or message.direction == "in" or _OUTCOME_TONES.get(message.verdict) == "good"
    }
    twins = sorted({*names, *last} - {own_twin or 0}, key=lambda twin: (twin not in last, names.get(twin, "~"), twin))
    rows = [
        (
            Cell(names.get(twin, "(no name)")),
            Cell(str(twin)),
            _ago(last[twin].at_s, now_s) if twin in last else Cell("-"),
        )
        for twin in twins
    ]
    shown, note = shortened(rows, ROWS_MAX)
    note = note or "Sites that this gateway knows. The command rmb-peer peers shows which are online."
    return Table("Peers", ("name", "twin", "recent message"), shown, "None yet.", note)


def _dead_letters(activity: Activity, queues: Sequence[Queue], now_s: float) -> Table:
    rows = tuple(
        (
            Cell(one.id, find=one.uid),
            Cell(_short(one.kind)),
            _ago(one.at_s, now_s),
            Cell(with_names(_short(without_wire_prefix(one.reason)), activity.names), "bad"),
        )
        for one in activity.letters
    )
    note = _dead_note(len(rows), queues, "list --no-group")
    return Table("Dead letters", ("id", "kind", "when", "reason"), rows, "None.", note)


def _dead_note(shown: int, queues: Sequence[Queue], action: str) -> str:
    total = sum(queue.entries for queue in queues if queue.name == keys.DEAD)
    return f"The newest {shown} of {total}. The command rmb-peer dead {action} shows all." if total > shown else ""


def _ago(at_s: float, now_s: float) -> Cell:
    return Cell(f"{span_text(max(0.0, now_s - at_s))} ago")


def _short(text: str) -> str:
    return abridged(text, TEXT_CHARS_MAX)
