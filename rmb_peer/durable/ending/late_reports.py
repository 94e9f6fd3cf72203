"""The changes for a *late* report, which arrives after its message has become a dead letter. No I/O.

The report replaces that letter with the one that it would have left in time, if any. Two kinds of letter expect one:

- An *overdue* letter, whose worker has not responded in time.
- An `unconfirmed` letter with a key. If it was retried, and the key has kept that retry out, the report replaces the
  retry's letter. Without either, one later retry *inherits* the report: it ends as the message would have. So at most
  one letter ever bypasses the key.
"""

import time
from collections.abc import Mapping

import orjson

from rmb_peer.durable.changes import Change, Word
from rmb_peer.durable.ending.key_search import UNKNOWN_OUTCOME, key_name
from rmb_peer.durable.endings import Ending, reported_ending, with_warning
from rmb_peer.durable.local_messages import failure_report, journal_ending, key_of, outcome_life_s
from rmb_peer.durable.wire import command_of, key_digest
from rmb_peer.protocol.pb.durable_pb2 import Message, Record
from rmb_peer.queues.base import DeadLetter
from rmb_peer.runtime.display.error_text import abridged

UNKNOWN = UNKNOWN_OUTCOME

UNCLAIMED = "late"
"""The `reference` of a key's outcome that a retry may inherit."""

_TEXT_CHARS_MAX = 1000


def original_name(twin: int, uid: str) -> str:
    """Return the name of the spare value with a message's key, and the id of its letter as the `reference`."""
    return f"key of {twin} {uid}"


def retry_name(twin: int, key: bytes) -> str:
    """Return the name of the same value for the latest retry that a key has kept out."""
    return original_name(twin, key_digest(key).hex())


def overdue_name(twin: int, uid: str) -> str:
    """Return the name of the same value for the overdue letter that a late response to `uid` corrects."""
    return f"{original_name(twin, uid)} overdue"


def expect_late_response(change: Change, twin: int, record: Record, report: Message) -> None:
    """Remember the letter that `change` has just added, if `report` says only that no worker has responded."""
    if report.no_response:
        change.do("hold_with_letter", _expectation(record))
        change.do("keep_held", overdue_name(twin, report.uid), _until_s(record))


def expect_late_report(change: Change, twin: int, record: Record, ending: Ending) -> None:
    """Remember the letter that `change` has just added, if it is `unconfirmed` and has a key."""
    message = record.message
    if ending is not Ending.UNCONFIRMED or not message.key:
        return
    name = retry_name(twin, message.key) if record.duplicate else original_name(twin, message.uid)
    change.do("hold_with_letter", _expectation(record))
    change.do("keep_held", name, _until_s(record))


def _expectation(record: Record) -> bytes:
    message = record.message
    request = Message(uid=message.uid, command=command_of(message), key=key_of(message), one_way=True)
    return Record(message=request, keep_s=record.keep_s).SerializeToString()


def correct_letter(twin: int, expected: Record, letter: Mapping[bytes, bytes], report: Message) -> Change:
    """Return the change that gives a letter the ending of `report`. `expected` is the letter's spare value."""
    change = _replace_letter(twin, expected, letter, report, original_name(twin, report.uid))
    expect_late_response(change, twin, expected, report)
    _store_outcome(change, twin, expected, report, None)
    return change


def correct_overdue(twin: int, expected: Record, letter: Mapping[bytes, bytes], report: Message) -> Change:
    """Like `correct_letter`, for an overdue letter. A success also deletes one that the operator has acknowledged."""
    even_given_up = () if report.HasField("error_code") else (1,)
    return _replace_letter(twin, expected, letter, report, overdue_name(twin, report.uid), *even_given_up)


def end_overdue(twin: int, expected: Record, report: Message, known: Record | None) -> Change:
    """Return the change that stops expecting a response. It also corrects `known`, the key's stored outcome."""
    name = overdue_name(twin, report.uid)
    change = Change(report.uid, "has_spare", name)
    change.do("drop_spare", name)
    if known is not None and known.message.uid == report.uid:
        _store_outcome(change, twin, expected, report, known.reference or None)
    return change


def _replace_letter(
    twin: int, expected: Record, letter: Mapping[bytes, bytes], report: Message, *guard: Word
) -> Change:
    change = Change(expected.message.uid, "take_letter", expected.reference, letter.get(b"order", b""), *guard)
    ending = reported_ending(report)
    if ending.value.letter_at:
        reason = with_warning(failure_reason(twin, report), ending)
        change.bury(DeadLetter("request", _entry_after(letter[b"raw"], ending), reason), ending)
    if report.HasField("error_code"):
        note_error(change, twin, report, is_cancelled=False, **journal_ending(expected.message, ending))
    else:
        change.note("finished", source=str(twin), **journal_ending(expected.message, ending))
    return change


def keep_for_retry(twin: int, expected: Record, report: Message) -> Change:
    """Return the change that lets a retry inherit `report`, unless that has corrected a letter."""
    change = Change(report.uid, "has_spare", original_name(twin, report.uid))
    _store_outcome(change, twin, expected, report, UNCLAIMED)
    if report.no_response:  # a response may yet change what is inherited
        change.do("hold", Record(message=expected.message, keep_s=expected.keep_s).SerializeToString())
        change.do("keep_held", overdue_name(twin, report.uid), _until_s(expected))
    return change


def inherit(change: Change, twin: int, retry: Record, outcome: Record) -> Message:
    """Return the report of an unclaimed outcome. After `change`, no other retry inherits it."""
    _store_outcome(change, twin, retry, outcome.message, None)
    return outcome.message


def failure_reason(twin: int, report: Message) -> str:
    """Return how the reason of a delivered message's dead letter begins."""
    return f"failed at twin {twin} with error {report.error_code}: {abridged(report.error_text, _TEXT_CHARS_MAX)}"


def note_error(change: Change, twin: int, report: Message, *, is_cancelled: bool, **fields: str) -> None:
    """Add the journal event for a report with an error, with any further `fields`."""
    step = "cancelled" if is_cancelled or report.replaced else "answered-error"
    change.note(step, source=str(twin), code=report.error_code, text=report.error_text, **fields)


def _store_outcome(change: Change, twin: int, record: Record, report: Message, mark: str | None) -> None:
    key = record.message.key
    for name in (original_name(twin, report.uid), retry_name(twin, key), key_name(twin, key)):
        change.do("drop_spare", name)
    if reported_ending(report).value.key != "taken":
        return
    outcome = Message(kind=report.kind)
    if report.HasField("error_code"):
        text = abridged(report.error_text, _TEXT_CHARS_MAX)
        outcome = failure_report(record.message, report.error_code, text, no_response=report.no_response and bool(mark))
    outcome.uid = report.uid
    outcome.command = command_of(record.message)
    change.do("hold", Record(message=outcome, reference=mark, since_s=int(time.time())).SerializeToString())
    change.do("keep_held", key_name(twin, key), _until_s(record))


def _entry_after(entry: bytes, ending: Ending) -> bytes:
    """Return a letter's content as it is after a delivery: it replaces nothing, and may bypass its key."""
    fields = orjson.loads(entry)
    if isinstance(options := fields["one_way"], dict):
        options.pop("replace", None)
        fields["one_way"] = options or True
    if ending.value.bypasses_key and "key" in fields:
        fields["former_key"] = fields.pop("key")
    return orjson.dumps(fields)


def _until_s(record: Record) -> int:
    return int(time.time()) + outcome_life_s(record.keep_s)
