"""The row for a record of each place. Its `site` is a twin id or a name, and its `key` may have a suffix. No I/O."""

import re
from collections.abc import Mapping, Sequence

from rmb_peer.durable.base import MessageId
from rmb_peer.durable.ending.key_search import UNKNOWN_OUTCOME
from rmb_peer.durable.endings import Ending, ending_named, reported_ending
from rmb_peer.durable.generations import without_suffix
from rmb_peer.durable.lanes import without_lane
from rmb_peer.durable.local_messages import service_key
from rmb_peer.durable.wire import command_of
from rmb_peer.protocol.cancellation import CANCELLED, CANCELLED_TEXT
from rmb_peer.protocol.pb.durable_pb2 import Record
from rmb_peer.queues.codec import lenient_json
from rmb_peer.queues.codec.tracking import Row
from rmb_peer.queues.keys import DEAD_DURABLE
from rmb_peer.queues.records.journal_chunks import Event
from rmb_peer.runtime.display.error_text import without_wire_prefix

_ENDED = {Ending.FINISHED: "handled", Ending.CANCELLED: "cancelled", Ending.REPLACED: "cancelled"}


def waiting_row(queued: MessageId, record: Record, error: str) -> Row | None:
    """Return the row of a queued message. `error` is the last one of its queue."""
    return _row(queued.site, "waiting", queued.accepted_s, without_lane(error), record)


def delivered_row(name: str, record: Record | None, now_s: float) -> Row | None:
    """Return the row of a member of the awaited reports. A repeat of a key has none."""
    if record is None or record.duplicate:
        return None
    site = name.partition(" ")[0]
    due_s = record.message.not_before_s
    if due_s > now_s:
        return _row(site, "scheduled", record.since_s or None, "", record)
    return _row(site, "delivered", max(record.since_s, due_s) or None, "no worker there has finished it", record)


def failed_row(entry: bytes, flat: Sequence[bytes]) -> Row | None:
    """Return the row of a dead letter, which an application may have written."""
    letter = dict(zip(flat[::2], flat[1::2], strict=True))
    content = letter.pop(b"raw", b"")
    texts = {name: value.decode(errors="replace") for name, value in letter.items()}
    if texts.get(b"group") != DEAD_DURABLE or b"list" in texts:
        return None
    fields = lenient_json.object_of(content) or {}
    if not fields.get("one_way"):
        return None
    sites = fields.get("dst")
    return Row(
        site=",".join(map(str, sites)) if isinstance(sites, list) else str(sites),
        state="failed",
        since=int(entry.partition(b"-")[0]) // 1000,
        why=texts.get(b"reason", ""),
        work=ending_named(texts.get(b"ending", "")).value.work,
        key=str(fields.get("key") or fields.get("former_key") or ""),
        uid=texts.get(b"uid", ""),
        command=str(fields.get("cmd")),
    )


def ended_row(event: Event) -> Row | None:
    """Return the row of a journal event that has the fields of `journal_ending`."""
    fields = event.fields
    ending = ending_named(fields.get("ending", ""))
    if ending not in _ENDED:
        return None
    site = str(fields.get("source") or fields.get("twin"))
    why = fields.get("why") or fields.get("text") or ""
    names = fields.get("key", ""), event.uid, fields["command"]
    return Row(site, _ENDED[ending], event.at_ms // 1000, why, fields.get("work") or _work(ending), *names)


def outcome_row(site: str, outcome: Record) -> Row | None:
    """Return the row of a key's stored outcome. That of a call has none."""
    report = outcome.message
    if report.kind != report.FINISHED:
        return None
    ending = Ending.UNCONFIRMED if outcome.reference == UNKNOWN_OUTCOME else reported_ending(report)
    if (report.error_code, report.error_text) == (CANCELLED, CANCELLED_TEXT):
        ending = Ending.CANCELLED
    state = _ENDED.get(ending, "failed")
    return Row(site, state, outcome.since_s or None, report.error_text, _work(ending), "", report.uid, report.command)


def for_people(row: Row, names: Mapping[str, str]) -> Row:
    """Return a row with site names, and with the key that its program wrote. `names` has them by twin id."""
    why = re.sub(r"\btwin (\d+)\b", lambda twin: names.get(twin[1], twin[0]), without_wire_prefix(row.why))
    return row._replace(site=names.get(row.site, row.site), why=why, key=without_suffix(row.key) or row.key)


def _work(ending: Ending) -> str:
    return "" if ending is Ending.FINISHED else ending.value.work


def _row(site: str, state: str, since: int | None, why: str, record: Record) -> Row | None:
    message = record.message
    names = service_key(message) or "", message.uid, command_of(message)
    return Row(site, state, since, why, "", *names, message.not_before_s or None) if message.one_way else None
