"""The receiver's copies of failed one-way messages, which may be the last: a sender drops its own for the quota.

A copy is deleted only on evidence that the sender has one: it acknowledges the report within `keep`, and does not lack
the content. Any other copy becomes a dead letter. A later acknowledgement proves nothing, because a sender up to 0.8.0
also acknowledges a report that it no longer awaits, and drops it.
"""

import time
from collections.abc import Sequence

from rmb_peer.durable import keys
from rmb_peer.durable.base import MessageId, Outcome
from rmb_peer.durable.changes import Change
from rmb_peer.durable.endings import Ending, reported_ending, with_warning
from rmb_peer.durable.queues import DurableQueue
from rmb_peer.protocol.pb.durable_pb2 import Message, Record
from rmb_peer.queues.database.retrying_store import RetryingStore

UNTOLD = "its sender may have a dead letter too, so retry only one"
_LATE = "its sender gets a dead letter too when it learns of the failure, so retry only one"
_LAST = "its sender no longer has the content, so retry it here"


async def lacking(store: RetryingStore, twin: int, reports: Sequence[Message]) -> list[str]:
    """At the sender, return the uids of those processed reports from `twin` whose copy is the last."""
    uids = [report.uid for report in reports if report.has_copy]
    marks = await store.call(("MGET", *(f"{keys.LACKING_PREFIX}{twin} {uid}" for uid in uids))) if uids else ()
    return [uid for uid, mark in zip(uids, marks, strict=True) if mark]


def keep_end_s(report: MessageId, record: Record) -> int:
    """Return the Unix time after which the sender may have stopped waiting for a queued report."""
    return report.accepted_s + 1 + record.keep_s


def hold_copy(change: Change, report: MessageId, record: Record) -> None:
    """At the receiver, count the copy that belongs to a new report, and give it a deadline."""
    change.do("count_failed", _copy_key(report), report.destination, 1)
    change.do("call", "ZADD", keys.COPY_DEADLINES, keep_end_s(report, record), str(report))


def settle_copy(change: Change, outcome: Outcome) -> None:
    """At the receiver, delete or dead-letter the copy that belongs to a report which leaves its queue."""
    change.do("call", "ZREM", keys.COPY_DEADLINES, str(outcome.id))
    if outcome.is_last_copy:
        _release(change, outcome.id, outcome.record, _LAST)
    elif outcome.error is not None:
        _release(change, outcome.id, outcome.record, UNTOLD)
    elif time.time() > keep_end_s(outcome.id, outcome.record):
        _release(change, outcome.id, outcome.record, _LATE)
    else:
        _release(change, outcome.id, outcome.record, None)


async def overdue_copies(queue: DurableQueue, now_s: float, count_max: int) -> list[Change]:
    """Return the changes that make dead letters of copies whose `keep` has ended. Their reports go on waiting."""
    due = await queue.call("ZRANGE", keys.COPY_DEADLINES, "-inf", repr(now_s), "BYSCORE", "LIMIT", 0, count_max)
    reports = list(map(MessageId.parse, due))
    changes = []
    for report, record in zip(reports, await queue.records(reports), strict=True):
        change = Change(report.uid, "call", "ZREM", keys.COPY_DEADLINES, str(report))
        if record is not None:  # versions up to 0.9.0 remove a report without its deadline
            _release(change, report, record, _LATE)
        changes.append(change)
    return changes


def _release(change: Change, report: MessageId, record: Record, advice: str | None) -> None:
    """Take a copy out of its sender's quota. It becomes a dead letter with this advice, or is deleted without one."""
    key = _copy_key(report)
    change.do("count_failed", key, report.destination, -1)
    if advice is None:
        change.do("call", "UNLINK", key)
    else:
        bury_copy(change, key, record.message, advice, record.freed_key)


def _copy_key(report: MessageId) -> str:
    return f"{keys.FAILED_PREFIX}{report.site} {report.uid}"


def bury_copy(change: Change, key: str, report: Message, advice: str, freed_key: bytes = b"") -> None:
    """Turn the copy at `key` into a dead letter. Its retry takes the hashed idempotency key `freed_key` again."""
    ending = reported_ending(report)
    failure = with_warning(f"failed with error {report.error_code}: {report.error_text[:1000]}", ending)
    reason = f"{failure}; {advice}"
    rule = ending.value if advice == _LAST else Ending.SECOND_COPY.value
    mark = ("late", 1) if advice == _LATE else ()
    change.do("bury_failed", key, reason, report.uid, rule.label, freed_key, *mark)
    change.dead_bytes += len(reason)  # the trimmer measures the rest
